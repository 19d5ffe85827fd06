"""CryptoService: batches of calls."""

from collections.abc import Iterable

from qkms_client.aio.runner import AsyncRunner
from qkms_client.batch import Item
from qkms_client.errors import QkmsError
from qkms_client.flows.crypto import listed


class AsyncBatchCalls(AsyncRunner):
    """Sends many calls together; each has its own result."""

    async def batch[T](self, items: Iterable[Item[T]], *, timeout: float | None = None) -> list[T | QkmsError]:
        """Makes any number of calls in as few messages as possible.

        Args:
            items: The calls, built with the functions of `qkms_client.batch`.
            timeout: How many seconds a call is retried. A message has up to 1,000 calls, and the time begins again
                after each one that has settled all of them, so a long batch may take longer.

        Returns:
            One result or error for each call, in order. A failed call does not affect the others. The error of a
            verification is false, so `all(results)` holds only if every signature or MAC is valid.

        Raises:
            ValueError: An item has an invalid argument. Nothing is sent then.

        Example:
            >>> from qkms_client import batch
            >>> results = await kms.batch([batch.encrypt("payments", b"4111"), batch.encrypt("missing", b"5500")])
            >>> [type(result).__name__ for result in results]
            ['Encrypted', 'KeyNotFound']
        """
        return await self._run(listed.run(self._batch_shared, list(items), timeout))
