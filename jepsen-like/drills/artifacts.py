"""Sites whose guards depend on files that are installed through the API."""

from __future__ import annotations

from .host import Host
from .sites import Intruder, Site, Source
from .world import World

RULE = 'SecRule REQUEST_HEADERS:X-Probe "@streq forbidden" "id:942100,phase:1,deny,status:403,ver:OWASP_CRS/4.0.0"\n'


def encode(value: object) -> bytes:
    """A short value in the MaxMind DB format. Numbers have 16 bits, and bytes are already encoded."""
    if isinstance(value, dict):
        return bytes([0xE0 + len(value)]) + b"".join(encode(key) + encode(member) for key, member in value.items())
    if isinstance(value, str):
        return bytes([0x40 + len(value)]) + value.encode()
    if isinstance(value, bytes):
        return value
    assert isinstance(value, int)
    return bytes([0xA1, value])


def country_database(country: str) -> bytes:
    """One tree node, both of whose branches lead to the only record."""
    nodes, separator = 1, bytes(16)
    tree = 2 * (nodes + len(separator)).to_bytes(3, "big")
    one_u32, one_u64, empty_list = b"\xc1\x01", b"\x01\x02\x01", b"\x00\x04"
    layout = {"node_count": one_u32, "record_size": 24, "ip_version": 4}
    version = {"binary_format_major_version": 2, "binary_format_minor_version": 0, "build_epoch": one_u64}
    about = {"database_type": "GeoLite2-Country", "languages": empty_list, "description": {}}
    metadata = encode({**layout, **version, **about})
    return tree + separator + encode({"country": {"iso_code": country}}) + b"\xab\xcd\xefMaxMind.com" + metadata


def add_sites(world: World, host: Host) -> None:
    host.write("countries.mmdb", country_database("DE"))
    host.write("crs/crs-setup.conf.example", 'SecAction "id:900990,phase:1,pass,setvar:tx.crs_setup_version=400"\n')
    host.write("crs/rules/REQUEST-942-PROBE.conf", f'SecComponentSignature "OWASP_CRS/4.0.0"\n{RULE}')
    host.run("pontoon geoip install countries.mmdb")
    host.run("tar czf crs.tar.gz crs; pontoon waf install crs.tar.gz")
    world.add(Site("country", Source.API, guard={"geoIP": {"allowCountries": ["DE"]}}))
    probe = Intruder("a forbidden request", {"X-Probe": "forbidden"})
    world.add(Site("firewall", Source.API, guard={"plugin": {"coraza": {"mode": "block"}}}, intruders=[probe]))
