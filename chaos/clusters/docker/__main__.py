"""Exits with status 1 if no run could reach the engine's containers, so that no image is built."""

import sys

from chaos.clusters.docker.engine import why_unreachable

if __name__ == "__main__":
    sys.exit(why_unreachable() is not None)
