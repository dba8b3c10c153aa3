"""`python -m piecework` replaces the interpreter with the piecework binary."""

import os
import signal
import sys

from ._binary import find_binary

if __name__ == "__main__":
    # Python ignores this signal, which the binary and its children would inherit.
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    try:
        binary = str(find_binary())
        os.execv(binary, [binary, *sys.argv[1:]])
    except OSError as error:
        sys.exit(f"piecework: {error}")
