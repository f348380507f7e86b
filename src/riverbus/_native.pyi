"""Types of the native crate. `_native_types/` has a file for each subject.

That folder must not be named `_native`: in an installation without the crate, Python would import it as an empty
package, and client/installation.py could not say what is missing.
"""

from riverbus._native_types.batches import *  # noqa: F403
from riverbus._native_types.channels import *  # noqa: F403
from riverbus._native_types.collections import *  # noqa: F403
from riverbus._native_types.connections import *  # noqa: F403
from riverbus._native_types.glob import *  # noqa: F403
from riverbus._native_types.history import *  # noqa: F403
from riverbus._native_types.log import *  # noqa: F403
from riverbus._native_types.lua import *  # noqa: F403
from riverbus._native_types.pending import *  # noqa: F403
from riverbus._native_types.raft import *  # noqa: F403
from riverbus._native_types.removal import *  # noqa: F403
from riverbus._native_types.resp import *  # noqa: F403
from riverbus._native_types.sockets import *  # noqa: F403
from riverbus._native_types.strings import *  # noqa: F403
from riverbus._native_types.web import *  # noqa: F403
