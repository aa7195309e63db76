"""python -m swarmlet.storage SOCKET"""

import sys
from pathlib import Path

from swarmlet.storage.process import main

if __name__ == "__main__":
    main(Path(sys.argv[1]))
