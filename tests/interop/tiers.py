"""A pytest plugin with the markers that decide where a test runs, and the option `--quick`, which selects the tests of .ci/run."""

import pytest

RECOVERY = pytest.mark.long_only(part="recovery")
RESOURCES = pytest.mark.long_only(part="resources")
SLOWNESS = pytest.mark.long_only(part="slowness")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="leave out the tests of .ci/long, except for their samples")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "slow: runs in `.ci/long interop` instead of .ci/run")
    config.addinivalue_line("markers", "long_only(part): runs in that part of .ci/long instead of .ci/run")
    config.addinivalue_line("markers", "sample(**parameters): runs in .ci/run too, for the cases with these parameters")


def is_quick(item: pytest.Item) -> bool:
    if sample := item.get_closest_marker("sample"):
        parameters = item.callspec.params if hasattr(item, "callspec") else {}
        return all(parameters[name] == value for name, value in sample.kwargs.items())
    return not (item.get_closest_marker("slow") or item.get_closest_marker("long_only"))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("quick"):
        config.hook.pytest_deselected(items=[item for item in items if not is_quick(item)])
        items[:] = filter(is_quick, items)
