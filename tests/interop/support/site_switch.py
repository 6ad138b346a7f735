"""The switches between two sites, with the commands of the manual."""

import re

from procedures import commands, shell

SWITCH, MEMBERS = commands("two-sites", "Planned switch")
STATUS, RECOVER, DISCARD = commands("two-sites", "Unplanned switch")
AUTH = "digest:super:secret"


def switch(sites, voters, observers):
    """Makes a planned switch to the site of `voters`."""
    sites.configure(sites.servers, voters)
    if sites.kind == "reconfig":
        command = re.sub(r"'(\d)=\S+'", lambda line: f"'{line[1]}={sites.line(int(line[1]), int(line[1]) in voters)}'", SWITCH)
        shell(command, sites[1], FALCONER_AUTH=AUTH)
    elif sites.kind == "list":
        for number in sites.servers:
            sites[number].terminate()
            sites.start([number])
    sites.wait_for_roles(voters, observers)
    sites.until(lambda: re.search(rf"^[{voters[0]}-{voters[-1]}] +leader", shell(MEMBERS, sites[1]), re.MULTILINE))
