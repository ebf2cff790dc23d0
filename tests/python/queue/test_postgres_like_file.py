"""The tests of the queue in a file, run on PostgreSQL: all that do not look into the file themselves."""

import importlib
import inspect
import re

import pytest
from test_offline_queue_loops import shared  # noqa: F401  # a fixture

pytestmark = pytest.mark.slow

MODULES = [
    f"test_offline_queue{part}" for part in ("", "_limits", "_decisions", "_bad_input", "_cancel", "_json", "_loops")
]
MODULES += ["test_offline_queue_history", "test_delivery_worker_file", "test_message_queue_handover"]
MODULES += ["test_delivery_worker_outages"]
USES_THE_FILE = re.compile(
    r"\b(execute|update_row|files_of|columns_of|schema_of|pragma|open_files|write_lock|cancel_too_late)\("
    r"|sqlite3\.connect|queue_path\."
)
ABOUT_THE_FILE = {
    "test_records_are_the_rows",
    "test_the_file_is_free_for_a_whole_poll_after_a_slow_slice",
    "test_repr_shows_the_file_and_no_content",
    "test_full_disk_is_an_error_and_nothing_more",
    "test_a_queue_that_has_filled_the_disk_is_emptied",
    "test_no_file_descriptor_left_is_an_error_of_sqlite",
    "test_a_value_has_the_same_result_with_and_without_the_codec",
    "test_plain_arguments_skip_the_codec_on_every_loop",
    "test_results_are_collected",  # counts objects, among which are cancelled timers that asyncio keeps for a while
}


@pytest.fixture
def queue_path(queue_url):
    return queue_url


def suits_a_server(name, test):
    takes_a_queue = {"queue", "open_queue", "queue_path"} & set(inspect.signature(test).parameters)
    return takes_a_queue and name not in ABOUT_THE_FILE and not USES_THE_FILE.search(inspect.getsource(test))


for module in map(importlib.import_module, MODULES):
    globals().update(
        {name: test for name, test in vars(module).items() if name.startswith("test_") and suits_a_server(name, test)}
    )
