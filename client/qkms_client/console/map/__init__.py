"""The page Map. `content` decides what it shows, and `site_map` and `narrow_map` draw that as SVG."""
