"""Unpacks the saved chaos runs that tests read."""

import tarfile


def unpack_files(path, folder):
    """Write the files of an archive into a folder."""
    with tarfile.open(path) as archive:
        archive.extractall(folder, filter="data")
