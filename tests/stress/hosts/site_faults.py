"""The faults of three sites. Each returns once the applications that can reach a source write again."""

import itertools
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from support.sites.router import Link

from stress.hosts.faults import AFTER, HOST_DOWN_AFTER, STALLED_AFTER, Fault, Outcome
from stress.hosts.machines import Host
from stress.hosts.rounds import Round
from stress.hosts.testbed import SITES_PAGE, documented

_LENGTHS = (4, 4, 6, AFTER + 3)
"""The seconds for which a fault lasts that must cause no failover. All are longer than ``host_down_after``."""
_FLAPS = 3
_BAD_LINK = Link(delay=0.03, jitter=0.02, loss=0.02)

_Loss = Callable[[Round, str], None]


def _go_dark(this: Round, site: str) -> None:
    """Cut a site off. Its hosts keep running, and its application keeps trying to write."""
    this.testbed.links.partition([site], this.other_sites(site))
    this.give_up(site)


def _lose_power(this: Round, site: str) -> None:
    _go_dark(this, site)  # or the site's gateway would report that the hosts are gone
    with ThreadPoolExecutor() as threads:
        list(threads.map(Host.power_off, (host for host in this.testbed.hosts.values() if host.site == site)))


def _source_site_is_lost(lose: _Loss, this: Round, *, with_leader: bool) -> None:
    this.move_leader((this.source if with_leader else this.candidate).host.site)
    lose(this, this.source.host.site)
    this.wait_failover()


def _candidate_site_is_lost(this: Round) -> None:
    _other_site_is_lost(this, this.candidate.host.site)


def _witness_site_is_lost(this: Round) -> None:
    (site,) = this.other_sites(this.source.host.site, this.candidate.host.site)
    _other_site_is_lost(this, site)


def _other_site_is_lost(this: Round, site: str) -> None:
    _move_leader_at_random(this)
    lose = this.rng.choice([_go_dark, _lose_power])
    this.testbed.log(f"  {site} {'goes dark' if lose is _go_dark else 'loses power'}")
    lose(this, site)
    _let_it_last(this)


def _source_site_is_cut_one_way(this: Round) -> None:
    """The source's site can only send, or only receive."""
    _move_leader_at_random(this)
    site, can_send = this.source.host.site, this.rng.choice([True, False])
    this.testbed.log(f"  {site} can only {'send' if can_send else 'receive'}")
    for other in this.other_sites(site):
        this.testbed.links.cut(*((other, site) if can_send else (site, other)))
    this.give_up(site)
    this.wait_failover()


def _link_is_cut(this: Round) -> None:
    one, other = _choose_link(this)
    this.testbed.links.partition([one], [other])
    _let_it_last(this)


def _link_is_cut_one_way(this: Round) -> None:
    this.testbed.links.cut(*_choose_link(this))
    _let_it_last(this)


def _link_flaps(this: Round) -> None:
    one, other = _choose_link(this)
    _flap(this, [one], [other])


def _source_site_flaps(this: Round) -> None:
    """Both links of the source's site come and go, so the site may return at any step of a failover."""
    _move_leader_at_random(this)
    site = this.source.host.site
    this.give_up(site)
    _flap(this, [site], this.other_sites(site))


def _links_are_bad(this: Round) -> None:
    _move_leader_at_random(this)
    for one, other in itertools.permutations(this.testbed.layout.sites, 2):
        this.testbed.links.disturb(one, other, _BAD_LINK)
    _let_it_last(this)


def _source_moves_back(this: Round) -> None:
    this.testbed.dba(documented(SITES_PAGE, "source promote").replace("db1:3306", this.candidate.name))
    this.wait_failover()


def _move_leader_at_random(this: Round) -> None:
    this.move_leader(this.rng.choice(this.testbed.servers).host.site)


def _choose_link(this: Round) -> tuple[str, str]:
    """Return the two ends of a link. An application that needs it to reach the source is not expected to write."""
    _move_leader_at_random(this)
    home = this.source.host.site
    between_servers = [home, this.candidate.host.site]
    one, other = this.rng.sample(this.rng.choice([between_servers, list(this.testbed.layout.sites)]), 2)
    this.testbed.log(f"  the link from {one} to {other}")
    if home in (one, other):
        this.give_up(other if one == home else one)
    return one, other


def _flap(this: Round, some: list[str], others: list[str]) -> None:
    for _ in range(_FLAPS):
        down, up = this.rng.uniform(0.3, 4), this.rng.uniform(0.2, 1.5)
        this.testbed.log(f"  down for {down:.1f} s, up for {up:.1f} s")
        this.testbed.links.partition(some, others)
        time.sleep(down)
        this.testbed.links.heal()
        time.sleep(up)


def _let_it_last(this: Round) -> None:
    time.sleep(this.rng.choice(_LENGTHS) - 1)
    this.wait_commit()  # takes the last second


def _loss_of_source_site(lose: _Loss, *, with_leader: bool) -> Fault:
    inject = partial(_source_site_is_lost, lose, with_leader=with_leader)
    return Fault(inject, Outcome.FAILOVER, HOST_DOWN_AFTER + 6, has_short_wait=True)


SITE_FAULTS: Mapping[str, Fault] = {
    "source-site-off": _loss_of_source_site(_lose_power, with_leader=True),
    "source-site-dark": _loss_of_source_site(_go_dark, with_leader=True),
    "source-site-off-leader-away": _loss_of_source_site(_lose_power, with_leader=False),
    "source-site-dark-leader-away": _loss_of_source_site(_go_dark, with_leader=False),
    "source-site-one-way": Fault(_source_site_is_cut_one_way, Outcome.FAILOVER, AFTER + 10),
    "source-site-flaps": Fault(_source_site_flaps, Outcome.EITHER, STALLED_AFTER),
    "candidate-site-lost": Fault(_candidate_site_is_lost, Outcome.SOURCE_STAYS, 6),
    "witness-site-lost": Fault(_witness_site_is_lost, Outcome.SOURCE_STAYS, 3),
    "link-cut": Fault(_link_is_cut, Outcome.SOURCE_STAYS, 15),
    "link-one-way": Fault(_link_is_cut_one_way, Outcome.SOURCE_STAYS, 15),
    "link-flaps": Fault(_link_flaps, Outcome.SOURCE_STAYS, 20),
    "bad-links": Fault(_links_are_bad, Outcome.UNNOTICED, 6),
    "way-back": Fault(_source_moves_back, Outcome.FAILOVER, 6),
}
