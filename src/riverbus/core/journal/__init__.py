"""Records what recently happened to each log entry and each subscriber, for `riverbus explain`."""
