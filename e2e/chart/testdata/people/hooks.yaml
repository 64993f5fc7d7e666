# A pause before shutdown, for a slow load balancer.
defaults:
  lifecycle: {preStop: {sleep: {seconds: 5}}}
  drain: {terminationGracePeriodSeconds: 60}
