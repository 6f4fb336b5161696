"""Small modules that the service, the libraries and the tools share."""
