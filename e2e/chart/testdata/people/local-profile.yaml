# A seccomp profile that is installed on the nodes.
defaults:
  seccompProfile: {type: Localhost, localhostProfile: profiles/waypoint.json}
