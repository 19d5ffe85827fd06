"""An API for SAEs: its routes, and how it answers and logs the refusals of a supply."""

from dataclasses import dataclass

import structlog

from qkms_qkd.serving.messages import Request, Response, Route, refusal, unavailable
from qkms_qkd.serving.supply import Caller, RefusedError, StrangerError, Supply, UnavailableError

log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class Api:
    """`name` begins its log events. `not_named`: the response to a caller that a key does not name.
    `unavailable`: the status when the supply has no key."""

    name: str
    routes: tuple[Route, ...]
    not_named: Response
    unavailable: int

    def refuse_stranger(self, principal: str | None, path: str) -> Response:
        """The response to a caller that is no SAE of the supply."""
        log.warning(f"{self.name}.stranger", caller=principal, path=path)
        return Response(401, code=StrangerError.code)

    async def answer(self, route: Route, supply: Supply, caller: Caller, request: Request) -> Response:
        """The response to an SAE, with its code for each error."""
        try:
            return await route.answer(supply, caller, request)
        except RefusedError as error:
            log.info(f"{self.name}.refused", caller=caller.sae, path=request.path, reason=str(error))
            return refusal(400, str(error), error.code)
        except StrangerError:
            log.warning(f"{self.name}.not_named", caller=caller.sae, path=request.path)
            return self.not_named
        except UnavailableError as error:
            log.warning(f"{self.name}.unavailable", caller=caller.sae, path=request.path, reason=str(error))
            return unavailable(self.unavailable, error)
