"""The files of a backup folder, as far as no key is needed: their names, places and signatures."""
