"""The plugins of `make test-slow DEADLINE=…`, which let CI survive a slow machine and a rare race."""
