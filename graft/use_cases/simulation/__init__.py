"""The application side of `graft sim` and `graft test`: mocks, sweeps and advice."""
