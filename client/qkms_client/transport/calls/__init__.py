"""One call from start to end, as steps without IO that both clients run. Begin with `call`."""
