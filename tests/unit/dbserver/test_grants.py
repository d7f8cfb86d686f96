from kingbus_node.dbserver.facts.grants import Grants


def test_grants_on_columns_routines_and_a_database_named_star_are_not_global():
    grants = Grants.parse(
        [
            "GRANT USAGE ON *.* TO `app`@`%`",
            "GRANT SELECT ON `*`.* TO `app`@`%` WITH GRANT OPTION",
            "GRANT INSERT (`id`, `a ON *.* TO b`) ON `shop`.`orders` TO `app`@`%`",
            "GRANT EXECUTE ON PROCEDURE `shop`.`sell` TO `app`@`%`",
            "GRANT PROXY ON ``@`` TO `app`@`%` WITH GRANT OPTION",
        ]
    )
    assert (grants.global_privileges, grants.may_grant) == ({"USAGE"}, False)


def test_mariadb_statement_names_the_account_and_not_its_role():
    grants = Grants.parse(
        [
            "GRANT `reader` TO `app`@`10.%`",
            "GRANT SELECT ON *.* TO `reader`",
            "GRANT RELOAD ON *.* TO `app`@`10.%` IDENTIFIED BY PASSWORD '*0123'",
        ]
    )
    assert (
        grants.statement(grants.missing(["SELECT", "EVENT", "RELOAD", "EVENT"])) == "GRANT EVENT ON *.* TO `app`@`10.%`"
    )
    assert "0123" not in repr(grants)


def test_partial_revokes_and_database_grants_apply_only_to_their_database():
    grants = Grants.parse(
        [
            "GRANT SELECT, INSERT ON *.* TO `app`@`%`",
            "REVOKE INSERT ON `mysql`.* FROM `app`@`%`",
            "GRANT DELETE ON `shop`.* TO `app`@`%`",
        ]
    )
    assert grants.missing(["SELECT", "INSERT", "DELETE"]) == ["INSERT", "DELETE"]
    assert [grants.has("INSERT", scope) for scope in ("shop.*", "mysql.*")] == [True, False]
    assert [grants.has("DELETE", scope) for scope in ("shop.*", "mysql.*")] == [True, False]
