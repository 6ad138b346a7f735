"""A pytest plugin with the markers that assign a test to .ci/run or to parts of .ci/long, and the options that select by them.

A test without these markers belongs to `run`, which stands for .ci/run.
"""

import pytest

RUN = "run"
RECOVERY = pytest.mark.long_only(part="recovery")
RESOURCES = pytest.mark.long_only(part="resources")
SLOWNESS = pytest.mark.long_only(part="slowness")
TAKEOVERS = pytest.mark.long_only(part="takeovers")
UPGRADE = pytest.mark.long_only(part="upgrade")
UPLOADS = pytest.mark.long_only(part="uploads")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", action="append", help="select the tests of this part of .ci/long, or with `run` those of .ci/run")
    parser.addoption("--check-parts", metavar="'PART...'", help="fail unless each test belongs to these parts, and each part has a test")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "slow: runs in `.ci/long interop` instead of .ci/run")
    config.addinivalue_line("markers", "long_only(part): runs only in that part of .ci/long; overrides `slow` and `also_in`")
    config.addinivalue_line("markers", "also_in(part): runs in that part of .ci/long too, usually at a larger size")
    config.addinivalue_line("markers", "sample(**parameters): runs in .ci/run too, for the cases with these parameters")


def is_quick(item: pytest.Item) -> bool:
    if sample := item.get_closest_marker("sample"):
        parameters = item.callspec.params if hasattr(item, "callspec") else {}
        return all(parameters[name] == value for name, value in sample.kwargs.items())
    return not (item.get_closest_marker("slow") or item.get_closest_marker("long_only"))


def parts_of(item: pytest.Item) -> set[str]:
    parts = {RUN} if is_quick(item) else set()
    if long_only := item.get_closest_marker("long_only"):
        return parts | {long_only.kwargs.get("part", "")}

    if item.get_closest_marker("slow"):
        parts.add("interop")
    return parts | {marker.kwargs.get("part", "") for marker in item.iter_markers("also_in")}


def check_parts(items: list[pytest.Item], known: set[str]) -> None:
    problems = [f"{item.nodeid}: no script selects the part {part!r}" for item in items for part in parts_of(item) - known]
    used = set().union(*map(parts_of, items))
    problems += [f"the part {part!r} has no test" for part in sorted(known - used)]
    if problems:
        raise pytest.UsageError("\n".join(problems))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if known := config.getoption("check_parts"):
        check_parts(items, set(known.split()))

    if chosen := config.getoption("part"):
        config.hook.pytest_deselected(items=[item for item in items if parts_of(item).isdisjoint(chosen)])
        items[:] = [item for item in items if not parts_of(item).isdisjoint(chosen)]
