"""The entry point of a child of ``ddq work --processes``.

This name cannot change: a parent that outlives an upgrade or a rollback starts children with it.
"""

import sys

from ddq.cli.work.process import main

if __name__ == "__main__":
    sys.exit(main())
