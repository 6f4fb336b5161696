"""``python -m chaos``."""

import sys

from chaos.cli.app import main
from chaos.clusters.process.privileges import allow_restart

if __name__ == "__main__":
    allow_restart([sys.executable, *sys.orig_argv[1:]])
    sys.exit(main())
