# A dedicated waypoint for each of two service accounts, in a multi-network mesh with a revision.
istio:
  revision: canary
  trustDomain: example.org
  clusterName: east-1
  network: east
waypoints:
  - name: reviews-waypoint
    namespace: bookinfo
    servesServiceAccount: reviews
    for: workload
  - name: ratings-waypoint
    namespace: bookinfo
    serviceAccount: ratings-proxy
    servesServiceAccount: ratings
    for: all
    logging:
      json: true
      agent: default:debug
