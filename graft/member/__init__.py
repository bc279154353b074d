"""A member of a cluster: as a server (`server`), inside a command (`embedded`), and its protocols (`cluster`)."""
