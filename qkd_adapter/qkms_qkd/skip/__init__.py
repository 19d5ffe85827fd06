"""SKIP (draft-cisco-skip-02): message formats, client, parser of responses."""
