"""The limits on the settings of keys and access records. Nodes enforce them, and setup files are checked first."""

MAX_RULES = 64
MAX_PATTERNS = 32
MAX_PATTERN = 256
MAX_DESCRIPTION = 512
MAX_PER_MINUTE = 6_000_000
MAX_BURST = 1_000_000
MAX_QUOTA = 10_000_000

MAX_QBER = 0.11
"""Above this value 1 - 2 H2(e) is negative: no secret key can be distilled (Shor and Preskill 2000)."""
MAX_LABELS = 64
MAX_LABEL = 63
MAX_STALENESS_MS = 3_600_000
MAX_LEAD_TIME_MS = 366 * 24 * 3600 * 1000
MAX_PERIOD_MS = 3_653 * 24 * 3600 * 1000

DEFAULT_LOGIN_MS = 3_600_000
MIN_LOGIN_MS = 10_000
MAX_LOGIN_MS = 24 * 3_600_000
MAX_CLAIMS = 16
MAX_TEXT = 512
MAX_KEYS_BYTES = 32 * 1024
