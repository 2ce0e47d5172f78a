"""Makes vLLM's server ask for its API key on every route. vLLM guards only some prefixes, and not `/invocations`."""

from starlette.datastructures import Headers
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Receive, Scope, Send
from vllm import envs
from vllm.entrypoints.serve.middleware.authenticate import AuthenticationMiddleware

OPEN_ROUTES = ("/health", "/ping")
"""The routes that a load balancer asks without a key."""


class KeyOnEveryRoute:
    """A middleware for vLLM's flag `--middleware`. A server without a key stays open."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        app = self._app if self._is_allowed(scope) else JSONResponse({"error": "Unauthorized"}, status_code=401)
        await app(scope, receive, send)

    def _is_allowed(self, scope: Scope) -> bool:
        if scope["type"] == "lifespan" or scope.get("method") == "OPTIONS":
            return True
        if scope["path"].removeprefix(scope.get("root_path", "")) in OPEN_ROUTES:
            return True
        keys = [key for key in scope["app"].state.args.api_key or [envs.VLLM_API_KEY] if key]
        return not keys or bool(AuthenticationMiddleware(self._app, keys).verify_token(Headers(scope=scope)))
