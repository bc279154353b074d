"""The application side of `graft sim`, `graft test` and `graft replay`: mocks, recordings, sweeps and advice."""
