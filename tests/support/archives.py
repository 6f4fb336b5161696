"""Unpacks the saved chaos runs that tests read."""

import tarfile


def unpack_files(path, folder):
    """Write the files of an archive into a folder."""
    # extractall needs a filter on new Pythons, and rejects that argument before 3.11.4.
    with tarfile.open(path) as archive:
        for member in archive:
            (folder / member.name).parent.mkdir(parents=True, exist_ok=True)
            (folder / member.name).write_bytes(archive.extractfile(member).read())
