"""Distributes test files between the ordinary workers and the extra workers of extra_workers.py."""

from xdist.scheduler import LoadFileScheduling


class ExtraWorkerScheduling(LoadFileScheduling):
    def __init__(self, config, log, files_by_worker):
        super().__init__(config, log)
        self._extra_workers = set(files_by_worker)
        self._worker_by_file = {name: worker for worker, names in files_by_worker.items() for name in names}

    def _assign_work_unit(self, node):
        """Moves the first file that suits this worker to the front of the queue, from where pytest-xdist sends it."""
        extra_worker = node.gateway.id if node.gateway.id in self._extra_workers else None
        suitable = next((name for name in self.workqueue if self._worker_by_file.get(name) == extra_worker), None)
        if suitable is not None:
            self.workqueue.move_to_end(suitable, last=False)
        elif extra_worker and any(other is not node and not other.shutting_down for other in self.nodes):
            node.shutdown()
            return
        super()._assign_work_unit(node)
