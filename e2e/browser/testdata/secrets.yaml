# Policies that compare secrets, a script that quotes one, and retries.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: from-cdn}
spec:
  targetRefs: [{group: "", kind: Service, name: helloworld}]
  action: DENY
  rules:
  - to: [{operation: {paths: ["/denied*"]}}]
    when: [{key: "request.headers[x-origin-verify]", notValues: [MARKER-valid]}]
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: {name: script}
spec:
  targetRefs: [{group: "", kind: Service, name: helloworld}]
  lua:
    inlineCode: |
      function envoy_on_request(h)
        if h:headers():get(":path"):find("^/script") then error("bad token " .. h:headers():get("authorization")) end
      end
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: helloworld}
spec:
  hosts: [helloworld]
  http:
  - route: [{destination: {host: helloworld}}]
    retries: {attempts: 1, retryOn: 5xx}
