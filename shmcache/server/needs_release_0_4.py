"""`child.py` under a name that earlier releases lack.

Their processes cannot read trees, and do not refuse a newer supervisor. If one of them is installed under
this supervisor, a child's start therefore fails on this name, before it touches the data.
"""

from .child import main

if __name__ == "__main__":
    main()
