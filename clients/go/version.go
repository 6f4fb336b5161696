package ddq

// version is the ddq release that this library belongs to. A test compares it with ddq/__init__.py.
const version = "0.10.0"
