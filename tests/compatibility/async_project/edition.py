"""The module that is edited while the runs wait. They must keep this version of it."""

EDITION = "recorded"
