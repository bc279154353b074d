"""The member's side of the workers of apps. See `docs/internals/apps.md`."""
