apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: by-header
spec:
  parentRefs:
  - group: ""
    kind: Service
    name: helloworld
    port: 5000
  rules:
  - matches:
    - headers:
      - name: x-version
        value: v2
    backendRefs:
    - name: helloworld-v2
      port: 5000
  - matches:
    - path:
        type: PathPrefix
        value: /old
    filters:
    - type: RequestRedirect
      requestRedirect:
        path:
          type: ReplaceFullPath
          replaceFullPath: /hello
        statusCode: 301
  - matches:
    - path:
        type: PathPrefix
        value: /api
    filters:
    - type: URLRewrite
      urlRewrite:
        path:
          type: ReplacePrefixMatch
          replacePrefixMatch: /
    backendRefs:
    - name: helloworld-v1
      port: 5000
  - backendRefs:
    - name: helloworld-v1
      port: 5000
      weight: 1
