"""The FastAPI dependency that guards the routes below `/private`, in the app and in its peer."""

from typing import Annotated

from fastapi import Header, HTTPException


async def signed_in(authorization: Annotated[str, Header()] = "") -> None:
    """Refuse a request without the token that `credits.lua` sends."""
    if authorization != "Bearer benchmark":
        raise HTTPException(401)
