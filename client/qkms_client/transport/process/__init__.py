"""Keeps clients working through forks and signal handlers, and under gevent."""
