"""Draws docs/pictures/architecture.svg, the picture at the top of the README."""

from html import escape
from itertools import pairwise
from pathlib import Path

TARGET = Path(__file__).parents[1] / "docs" / "pictures" / "architecture.svg"
WIDTH = 960
HEIGHT = 430
STYLE = """
text { font: 15px system-ui, sans-serif; fill: #1d2733; text-anchor: middle }
.small { font-size: 13px; fill: #5d6b7a }
.strong { font-weight: 600 } .light { fill: #ffffff; font-weight: 600 }
.tiny { font-size: 11px; fill: #ffffff }
.user { fill: #eef2f6; stroke: #c5d0db } .node { fill: #1f5f99 } .kme { fill: #2e8b57 }
.call { stroke: #8896a5; stroke-width: 1.5 } .raft { stroke: #1f5f99; stroke-width: 3 }
.quantum { stroke: #2e8b57; stroke-width: 4; stroke-dasharray: 3 6; stroke-linecap: round }
"""
USERS = (
    ("your services", "SDK, gRPC"),
    ("Vault, AWS KMS", "transit, XKS"),
    ("Kubernetes", "KMS plugin"),
    ("databases, storage", "KMIP"),
    ("encryptors, tunnels", "ETSI 014, SKIP"),
)
SITES = (180, 480, 780)


def text(x: float, y: float, told: str, kind: str = "plain") -> str:
    """A centred line of text."""
    return f'<text class="{kind}" x="{x:g}" y="{y:g}">{escape(told)}</text>'


def box(x: float, y: float, width: float, height: float, kind: str) -> str:
    """A rectangle around a centre."""
    left = x - width / 2
    top = y - height / 2
    return f'<rect class="{kind}" x="{left:g}" y="{top:g}" width="{width:g}" height="{height:g}" rx="8"/>'


def line(x: float, y: float, u: float, v: float, kind: str) -> str:
    """A line between two points."""
    return f'<line class="{kind}" x1="{x:g}" y1="{y:g}" x2="{u:g}" y2="{v:g}"/>'


def drawn() -> str:
    """The picture."""
    parts = [f'<rect width="{WIDTH}" height="{HEIGHT}" rx="12" fill="#ffffff"/>']
    for number, (name, way) in enumerate(USERS):
        x = 100 + 190 * number
        parts += [line(x, 80, x, 150, "call"), box(x, 52, 176, 56, "user")]
        parts += [text(x, 48, name, "strong"), text(x, 68, way, "small")]
    parts.append(line(40, 150, 920, 150, "call"))
    for x in SITES:
        parts += [line(x, 150, x, 200, "call"), line(x, 230, x, 340, "call")]
    for x, u in pairwise(SITES):
        parts += [line(x, 230, u, 230, "raft"), line(x, 345, u, 345, "quantum")]
        parts += [text((x + u) / 2, 218, "Raft"), text((x + u) / 2, 333, "QKD")]
    for number, x in enumerate(SITES, 1):
        parts += [box(x, 230, 150, 62, "node"), text(x, 226, f"node {number}", "light")]
        parts.append(text(x, 246, "all keys, root in memory", "tiny"))
        parts += [box(x, 345, 110, 46, "kme"), text(x, 350, f"KME {number}", "light")]
        parts.append(text(x + 58, 292, "QKD keys", "small"))
    parts.append(
        text(
            WIDTH / 2,
            405,
            "QKD keys and post-quantum cryptography secure the root that wraps all other keys",
            "small",
        )
    )
    inside = "\n".join(parts)
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" role="img">'
    return f"{head}\n<title>Architecture of qkms</title>\n<style>{STYLE}</style>\n{inside}\n</svg>\n"


if __name__ == "__main__":
    TARGET.write_text(drawn())
