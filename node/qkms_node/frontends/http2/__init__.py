"""A listener for unary gRPC calls, written for little CPU per call: HTTP/2 (RFC 9113) on asyncio.

frames      frames and error codes
headers     decodes and checks requests' headers
sending     responses, as far as the peer's flow control allows
streams     the state of one request
connection  one connection: streams, limits, errors
calls       passes requests to the pipeline
"""
