"""Races that their projects have published and fixed, on the last affected version and on the first fixed one.

The packages do not contain tests that can run by themselves, so public_races/ has a small host project for each.

Ten such races were explored, of which the tests here repeat those of the second to fourth project. The rules of the
search were improved on these very cases, so they show what can be found, and not how often.

    project                    affected, fixed    requests                        result on the affected version
    healthchecks               4.3, 1d8e6187      rename a check; ping it         finding: lost update
                               3.0, 3.0.1         update a check; delete it       finding: the deleted row returns
                               3.0, 3.0.1         delete a check twice            warning: 500
    django-oidc-provider #410  0.8.0, 0.8.1       exchange one code twice         finding: two tokens
    django-oscar #4594         4.1, 4.2           two orders in opposite order    finding: deadlock
    django-oscar #4457         3.2.6, 4.0         register twice                  finding: two users, and a 500
    Wagtail #11016             5.1.3, 5.2         an editor's first save, twice   warning: 500
    CTFd #3097                 3.8.6, 3.8.7       the last allowed attempt twice  finding: both count
    better-auth #9572          1.6.10, 1.6.11     one link twice                  finding: two sessions
    Saleor #17375              3.20.74, 3.20.75   two `updateMetadata`            finding: lost update

Most of the requests came from tests that were written or adapted for the purpose. No fixed version shows its race,
except that Oscar 4.0 still creates the second user.
"""

import pytest

from tests.compatibility.suites.frameworks import explore

pytestmark = pytest.mark.compatibility

OSCAR = ("django<5", "django-treebeard<5", "sorl-thumbnail", "setuptools<80")


def explore_package(root, project, requirements, *arguments):
    requirements = ("pytest-django", *requirements)
    arguments = ("--ds=settings", "--nomigrations", *arguments)
    report = explore(root, f"public_races/{project}", requirements, *arguments, python="3.11")  # For old Djangos.
    assert (report["coverage"]["routes_raced"], report["complete"], report["unjudged_races"]) == (1, True, {})
    return report


@pytest.mark.parametrize(("version", "is_affected"), [("0.8.0", True), ("0.8.1", False)])
def test_django_oidc_provider_410_exchanges_one_code_twice(tmp_path, version, is_affected):
    report = explore_package(tmp_path, "oidc", ("django<4", "psycopg2-binary", f"django-oidc-provider=={version}"))
    assert (len(report["findings"]), report["warnings"]) == (is_affected, [])
    for finding in report["findings"]:
        assert "oidc_provider_token gains 2 records" in finding["summary"]
        assert finding["remedy"].startswith("Send the DELETE of oidc_provider_code first")


@pytest.mark.parametrize(("version", "is_affected"), [("4.1", True), ("4.2", False)])
def test_django_oscar_4594_deadlocks_on_two_orders(tmp_path, version, is_affected):
    requirements = (*OSCAR, f"django-oscar=={version}")
    report = explore_package(tmp_path, "oscar", requirements, "-k", "two_orders", "--tenfold-faults=overlap")
    assert [entry["cause"] for entry in report["findings"] + report["warnings"]] == ["deadlock"] * is_affected


@pytest.mark.parametrize(("version", "fails"), [("3.2.6", True), ("4.0", False)])
def test_django_oscar_4457_fails_on_a_second_registration(tmp_path, version, fails):
    """The fix removes the exception. Oscar still creates the second user, and then deactivates it."""
    report = explore_package(tmp_path, "oscar", (*OSCAR, f"django-oscar=={version}"), "-k", "registration")
    (finding,) = report["findings"]
    assert "auth_user gains 2 records" in finding["summary"]
    assert ("fails with 500 (ValueError)" in finding["summary"]) == fails


@pytest.mark.parametrize(("version", "is_affected"), [("5.1.3", True), ("5.2", False)])
def test_wagtail_11016_fails_on_the_first_save_of_an_editor(tmp_path, version, is_affected):
    report = explore_package(tmp_path, "wagtail", ("django<5", "django-treebeard<5", f"wagtail=={version}"))
    assert len(report["warnings"]) == is_affected
    for warning in report["warnings"]:
        assert "(IntegrityError)" in warning["summary"] and "pagesubscription" in warning["steps"][-1]
    # In both versions, the second revision may store the page as it was before the first.
    (finding,) = report["findings"]
    assert "wagtailcore_revision" in finding["summary"]
