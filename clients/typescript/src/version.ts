/** The ddq release that this library belongs to. A test compares it with ddq/__init__.py. */
export const VERSION = "0.10.0";
