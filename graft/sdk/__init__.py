"""Running flows from Python: `graft.run` and its relatives.

This is a front end, like the command line. It takes the user's flows and returns Python values, whereas `client` works
with the records of the protocol. Running steps in the user's own process is the job of `apps`.

With a server or an app, the user's program (the *caller*) is an ordinary client. It sends starts from the calling
thread or task, and makes its other calls in a background thread.

Other flows need an engine. It patches asyncio, redirects the standard streams and handles signals, so it runs in a
child process, which acts like a long-lived `graft run`. See docs/internals/library.md.

==============  ==============================================================================================
caller          `functions`, `handles`, `calls`, `client_threads`, `processes`, `waiters`, `loading`, `results`
                `starting`, `direct`
client thread   `client_loop`, `session`
engine process  `engine`, `session`; `compiler` runs in a separate, short-lived process
==============  ==============================================================================================
"""
