"""Both authentication plugins: hashes that match the real servers', and every path through the exchange."""

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from hypothesis import given
from hypothesis import strategies as st
from support.clients.passwords import native_response

from kingbus_node.wire.auth import (
    Account,
    Login,
    Outcome,
    Plugin,
    Sha2Stored,
    Step,
    auth_switch,
    check_native,
    check_sha2,
    make_scramble,
    native_hash,
    sha2_digest,
    sha2_response,
    sha256_crypt,
)

PASSWORD = b"replpw"
SCRAMBLE = b"0123456789abcdefghij"
# authentication_string of a user with the password "replpw", as MySQL 9.7.4 stored it (10,000 rounds).
STORED = bytes.fromhex(
    "244124303041247E44552A72612515321C73795F4E19645E330118454D616153426E7949312E3533674E41335854583430644A7236587648"
    "696E6169446C554A43595A75552F"
)
OAEP = padding.OAEP(padding.MGF1(hashes.SHA1()), hashes.SHA1(), None)
KEY = rsa.generate_private_key(65537, 2048)


def decrypt(data: bytes) -> bytes | None:
    try:
        return KEY.decrypt(data, OAEP)
    except ValueError:
        return None


def encrypted(password: bytes, scramble: bytes = SCRAMBLE) -> bytes:
    clear = password + b"\0"
    mask = (scramble * (len(clear) // 20 + 1))[: len(clear)]
    return KEY.public_key().encrypt(bytes(a ^ b for a, b in zip(clear, mask, strict=True)), OAEP)


def account(*plugins: Plugin, stored: bool = False) -> Account:
    return Account(
        "repl",
        plugins or (Plugin.CACHING_SHA2, Plugin.NATIVE),
        native=native_hash(PASSWORD),
        sha2=None if stored else sha2_digest(PASSWORD),
        sha2_stored=Sha2Stored.parse(STORED) if stored else None,
    )


def login(user: Account, *, secure: bool = False, greeting: Plugin = Plugin.CACHING_SHA2) -> Login:
    return Login(user, scramble=SCRAMBLE, greeting_plugin=greeting, secure=secure, public_key=b"PEM", decrypt=decrypt)


def sha2(password: bytes = PASSWORD) -> bytes:
    return sha2_response(password, SCRAMBLE)


FULL = Step(Outcome.CONTINUE, (b"\x01\x04",))
FAST = Step(Outcome.ACCEPTED, (b"\x01\x03",))


def test_native_hash_matches_mysql() -> None:
    assert native_hash(b"password").hex().upper() == "2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19"


def test_native_response_verifies_only_the_right_password() -> None:
    assert check_native(native_hash(PASSWORD), SCRAMBLE, native_response(PASSWORD, SCRAMBLE))
    assert not check_native(native_hash(b"other"), SCRAMBLE, native_response(PASSWORD, SCRAMBLE))
    assert not check_native(native_hash(PASSWORD), SCRAMBLE[::-1], native_response(PASSWORD, SCRAMBLE))
    assert not check_native(native_hash(PASSWORD), SCRAMBLE, b"short")


def test_sha2_response_verifies_only_the_right_password() -> None:
    assert check_sha2(sha2_digest(PASSWORD), SCRAMBLE, sha2())
    assert not check_sha2(sha2_digest(b"other"), SCRAMBLE, sha2())
    assert not check_sha2(sha2_digest(PASSWORD), SCRAMBLE, sha2()[:-1])


def test_sha256_crypt_gives_the_published_values() -> None:
    # From U. Drepper's specification, and crypt(3).
    assert sha256_crypt(b"Hello world!", b"saltstring", 5000) == b"5B8vYYiY.CVt1RlTTf8KbXBH3hsxY/GNooZaBBGWEc5"
    assert sha256_crypt(b"Hello world!", b"saltstringsaltst", 10000) == b"3xv.VbSHBb41AL9AvLeujZkZRBAwqFMz2.opqey6IcA"


def test_sha2_hash_stored_by_mysql_is_verified() -> None:
    stored = Sha2Stored.parse(STORED)
    assert stored.rounds == 10000
    assert stored.matches(PASSWORD)
    assert not stored.matches(b"replpw2")


@pytest.mark.parametrize("text", [b"", b"$A$005$short", b"$B" + STORED[2:], b"$A$zzz$" + STORED[7:], STORED + b"x"])
def test_malformed_stored_hash_is_refused_without_quoting_it(text: bytes) -> None:
    with pytest.raises(ValueError) as caught:
        Sha2Stored.parse(text)
    assert STORED[30:].decode() not in str(caught.value)


@given(st.binary(min_size=20, max_size=20))
def test_scrambles_are_7_bit_and_hold_neither_nul_nor_dollar(random: bytes) -> None:
    scramble = make_scramble(random)
    assert len(scramble) == 20
    assert all(0 < value < 128 and value != 0x24 for value in scramble)


# -- authentication exchanges


def test_cached_password_uses_fast_authentication() -> None:
    assert login(account()).begin("caching_sha2_password", sha2()) == FAST


def test_a_wrong_password_leads_to_full_authentication_and_is_denied() -> None:
    exchange = login(account(), secure=True)
    assert exchange.begin("caching_sha2_password", sha2(b"wrong")) == FULL
    assert exchange.proceed(b"wrong\0").outcome is Outcome.DENIED
    assert exchange.using_password


def test_a_stored_hash_needs_full_authentication_once() -> None:
    user = account(Plugin.CACHING_SHA2, stored=True)
    exchange = login(user, secure=True)
    assert exchange.begin("caching_sha2_password", sha2()) == FULL
    assert exchange.proceed(PASSWORD + b"\0").outcome is Outcome.ACCEPTED
    assert login(user).begin("caching_sha2_password", sha2()) == FAST


def test_full_authentication_without_tls_uses_rsa() -> None:
    exchange = login(account(Plugin.CACHING_SHA2, stored=True))
    assert exchange.begin("caching_sha2_password", sha2()) == FULL
    assert exchange.proceed(b"\x02") == Step(Outcome.CONTINUE, (b"\x01PEM",))
    assert exchange.proceed(encrypted(PASSWORD)).outcome is Outcome.ACCEPTED


def test_client_with_the_public_key_need_not_request_it() -> None:
    exchange = login(account(Plugin.CACHING_SHA2, stored=True))
    exchange.begin("caching_sha2_password", sha2())
    assert exchange.proceed(encrypted(PASSWORD)).outcome is Outcome.ACCEPTED


def test_a_long_password_is_masked_with_the_repeated_scramble() -> None:
    password = bytes(range(33, 33 + 90))
    user = Account("repl", (Plugin.CACHING_SHA2,), sha2=sha2_digest(password))
    exchange = login(user)
    exchange.begin("caching_sha2_password", sha2(b"wrong"))
    assert exchange.proceed(encrypted(password)).outcome is Outcome.ACCEPTED


def test_public_key_is_sent_only_once() -> None:
    exchange = login(account(Plugin.CACHING_SHA2, stored=True))
    exchange.begin("caching_sha2_password", sha2())
    exchange.proceed(b"\x02")
    assert exchange.proceed(b"\x02").outcome is Outcome.DENIED


def test_a_password_in_the_clear_without_tls_is_refused() -> None:
    """A MariaDB replica does this when the cache is cold (captured). MySQL also answers with error 1045."""
    exchange = login(account(Plugin.CACHING_SHA2, stored=True))
    exchange.begin("caching_sha2_password", sha2())
    assert exchange.proceed(PASSWORD + b"\0").outcome is Outcome.DENIED


def test_mariadb_replica_gets_auth_switch_to_native_password() -> None:
    """It answers a MySQL greeting with mysql_native_password and no authentication data (captured)."""
    exchange = login(account())
    assert exchange.begin("mysql_native_password", b"") == Step(
        Outcome.CONTINUE, (auth_switch(Plugin.NATIVE, SCRAMBLE),)
    )
    assert exchange.proceed(native_response(PASSWORD, SCRAMBLE)).outcome is Outcome.ACCEPTED


def test_mariadb_replica_is_switched_to_sha2_for_sha2_only_account() -> None:
    exchange = login(account(Plugin.CACHING_SHA2))
    assert exchange.begin("mysql_native_password", b"").packets == (auth_switch(Plugin.CACHING_SHA2, SCRAMBLE),)
    assert exchange.proceed(sha2()) == FAST


def test_mysql_client_gets_auth_switch_after_mariadb_greeting() -> None:
    exchange = login(account(), greeting=Plugin.NATIVE)
    assert exchange.begin("caching_sha2_password", b"").packets == (auth_switch(Plugin.CACHING_SHA2, SCRAMBLE),)
    assert exchange.proceed(sha2()) == FAST


def test_auth_data_for_other_than_the_greeting_plugin_is_ignored() -> None:
    exchange = login(account())
    step = exchange.begin("mysql_native_password", native_response(PASSWORD, SCRAMBLE))
    assert step.outcome is Outcome.CONTINUE


def test_unknown_plugin_is_switched_to_the_accounts_first_plugin() -> None:
    step = login(account(Plugin.NATIVE)).begin("sha256_password", b"x")
    assert step.packets == (auth_switch(Plugin.NATIVE, SCRAMBLE),)


@pytest.mark.parametrize(
    ("plugins", "greeting", "data", "chosen"),
    [
        ((), Plugin.CACHING_SHA2, sha2(), Plugin.CACHING_SHA2),
        ((), Plugin.CACHING_SHA2, native_response(PASSWORD, SCRAMBLE), Plugin.NATIVE),
        ((), Plugin.CACHING_SHA2, b"", Plugin.CACHING_SHA2),
        ((), Plugin.NATIVE, b"", Plugin.NATIVE),
        ((Plugin.NATIVE,), Plugin.CACHING_SHA2, sha2(), Plugin.NATIVE),
        ((Plugin.CACHING_SHA2,), Plugin.NATIVE, native_response(PASSWORD, SCRAMBLE), Plugin.CACHING_SHA2),
    ],
)
def test_client_that_names_no_plugin_is_switched_to_one_that_it_has(plugins, greeting, data, chosen) -> None:
    assert login(account(*plugins), greeting=greeting).begin("", data).packets == (auth_switch(chosen, SCRAMBLE),)


def test_native_response_under_the_greetings_name_is_switched_to_native() -> None:
    step = login(account()).begin("caching_sha2_password", native_response(PASSWORD, SCRAMBLE))
    assert step.packets == (auth_switch(Plugin.NATIVE, SCRAMBLE),)


@pytest.mark.parametrize(
    ("plugin", "data", "outcome"),
    [
        (Plugin.NATIVE, b"\0", Outcome.MALFORMED),
        (Plugin.NATIVE, bytes(32), Outcome.MALFORMED),
        (Plugin.NATIVE, bytes(20), Outcome.DENIED),
        (Plugin.CACHING_SHA2, bytes(21), Outcome.DENIED),
    ],
)
def test_response_of_wrong_length_or_only_nuls_ends_login(plugin: Plugin, data: bytes, outcome: Outcome) -> None:
    for user in (account(), account().decoy(), Account("e", tuple(Plugin), empty=True)):
        assert login(user, greeting=plugin).begin(plugin, data) == Step(outcome)


def test_client_without_plugin_auth_needs_a_native_account() -> None:
    response = native_response(PASSWORD, SCRAMBLE)
    assert login(account()).begin(None, response).outcome is Outcome.ACCEPTED
    assert login(account(Plugin.CACHING_SHA2)).begin(None, response).outcome is Outcome.UNSUPPORTED


@pytest.mark.parametrize("data", [b"", b"\0"])
def test_empty_password_is_accepted_only_for_passwordless_account(data: bytes) -> None:
    empty = Account("e", tuple(Plugin), empty=True)
    assert login(empty).begin("caching_sha2_password", data).outcome is Outcome.ACCEPTED
    assert login(account()).begin("caching_sha2_password", data).outcome is Outcome.DENIED
    assert login(account().decoy()).begin("caching_sha2_password", data).outcome is Outcome.DENIED


@pytest.mark.parametrize(("password", "outcome"), [(PASSWORD, Outcome.DENIED), (b"", Outcome.ACCEPTED)])
def test_full_authentication_of_passwordless_account_takes_no_password(password: bytes, outcome: Outcome) -> None:
    exchange = login(Account("e", tuple(Plugin), empty=True), secure=True)
    assert exchange.begin("caching_sha2_password", sha2()) == FULL
    assert exchange.proceed(password + b"\0").outcome is outcome


@pytest.mark.parametrize("plugins", [(), (Plugin.CACHING_SHA2,), (Plugin.NATIVE,)])
@pytest.mark.parametrize("begins", [None, "", *Plugin])
@pytest.mark.parametrize("stored", [True, False])
def test_unknown_user_gets_the_same_exchange_and_is_denied(
    plugins: tuple[Plugin, ...], begins: str | None, stored: bool
) -> None:
    real = account(*plugins, stored=stored)
    for secure, last in ((True, b"guess\0"), (False, encrypted(b"guess"))):
        known, unknown = login(real, secure=secure), login(real.decoy(), secure=secure)
        step = known.begin(begins, sha2(b"guess"))
        assert unknown.begin(begins, sha2(b"guess")) == step
        while step.outcome is Outcome.CONTINUE:
            answer = last if step == FULL else sha2(b"guess")
            step = known.proceed(answer)
            assert unknown.proceed(answer) == step
        assert step.outcome in (Outcome.DENIED, Outcome.UNSUPPORTED, Outcome.MALFORMED)


def test_decoy_account_has_same_hash_rounds_and_denies_the_password() -> None:
    decoy = account(stored=True).decoy()
    assert decoy.sha2_stored is not None
    assert decoy.sha2_stored.rounds == Sha2Stored.parse(STORED).rounds
    for exchange, answer in ((login(decoy, secure=True), PASSWORD + b"\0"), (login(decoy), encrypted(PASSWORD))):
        assert exchange.begin("caching_sha2_password", sha2()) == FULL
        assert exchange.proceed(answer).outcome is Outcome.DENIED


@given(
    st.lists(st.binary(max_size=300), min_size=1, max_size=6),
    st.booleans(),
    st.booleans(),
    st.sampled_from([None, "", *Plugin]),
)
def test_arbitrary_answers_end_in_denial(answers: list[bytes], secure: bool, stored: bool, plugin: str | None) -> None:
    exchange = login(account(stored=stored), secure=secure)
    step = exchange.begin(plugin, answers[0])
    for answer in answers[1:]:
        if step.outcome is not Outcome.CONTINUE:
            break
        step = exchange.proceed(answer)
    assert step.outcome is not Outcome.ACCEPTED
