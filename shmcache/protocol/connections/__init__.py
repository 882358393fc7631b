"""How processes connect: sockets, host names, CURVE authentication and the system calls behind them."""
