# A node-local DNS cache.
defaults:
  dnsPolicy: None
  dnsConfig:
    nameservers: [169.254.20.10]
    searches: [shop.svc.cluster.local, svc.cluster.local]
    options: [{name: ndots, value: "2"}, {name: edns0}]
