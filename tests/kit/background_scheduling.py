"""Distributes test files between the ordinary workers and the background worker of background.py."""

from xdist.scheduler import LoadFileScheduling


class BackgroundScheduling(LoadFileScheduling):
    def __init__(self, config, log, background_worker, background_files):
        super().__init__(config, log)
        self._background_worker = background_worker
        self._background_files = background_files

    def _assign_work_unit(self, node):
        """Moves the first file that suits this worker to the front of the queue, from where pytest-xdist sends it."""
        is_background = node.gateway.id == self._background_worker
        suitable = next((name for name in self.workqueue if (name in self._background_files) == is_background), None)
        if suitable is not None:
            self.workqueue.move_to_end(suitable, last=False)
        elif is_background and any(other is not node and not other.shutting_down for other in self.nodes):
            node.shutdown()
            return
        super()._assign_work_unit(node)
