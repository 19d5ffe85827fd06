"""What the SDK does for each call, written once for the blocking and the asynchronous client.

A flow is a generator that does no IO. It yields a step, such as a request to send, and the client's runner
performs that step and sends back the result. Read `yield from call(...)` as you would read `await`. A flow has no
clock either, so `(yield Pause(0)).time` is how it asks for the time.

For example, `rotate_key` reads that the primary version is 3, and asks the cluster to replace version 3. If
another client has rotated in between, the cluster refuses, and the flow begins again with version 4. Choosing a
node and retrying after a failure are left to `transport.calls.call`.

`shared` holds what a client remembers between calls. Its `token` has the newest revision that the client has seen,
so that a later read does not return an older state.

The flows are grouped by subject. Begin with `keys.lifecycle`.
"""
