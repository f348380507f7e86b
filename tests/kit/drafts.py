"""Forces sequences onto the leader's draft."""

from unittest.mock import patch

from riverbus.core.handlers.scripting.gathering import GatheredPipeline

_initialize = GatheredPipeline.__init__


def _initialize_for_draft(self, *arguments, **options):
    _initialize(self, *arguments, **options)
    self.is_logged = False


on_drafts = patch.object(GatheredPipeline, "__init__", _initialize_for_draft)
