"""HTTP for real tasks: requests are intercepted in the client library and answered without a socket."""
