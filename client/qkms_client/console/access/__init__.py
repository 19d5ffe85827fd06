"""The page Access, with the form that asks who may do what."""
