"""The request pipeline, and the operations that it runs for every frontend."""
