# This covers which tokens a RequestAuthentication checks. keys.test:8080 is a test server: /keys
# returns a key set, /openid describes an issuer, and all other paths are not found. Nothing can
# listen on port 0.
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-one}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "https://issuer.example.com", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-no-rules}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: []
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-two}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "https://b.example.com", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
  - {issuer: "https://a.example.com", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-three-same-issuer}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "https://a.example.com", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [one]}
  - {issuer: "https://a.example.com", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [two]}
  - {issuer: "https://a.example.com", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [three]}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-audiences}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [bookinfo, "https://shop.example.com/", bookinfo]}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-from-headers}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', fromHeaders: [{name: x-token}, {name: Authorization, prefix: "Bearer "}, {name: x-other, prefix: "JWT-"}]}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-from-params}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', fromParams: [token, t]}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-from-cookies}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', fromCookies: [session, s]}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-forward}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', forwardOriginalToken: true}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-not-forward}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', forwardOriginalToken: false}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-payload-to-header}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', outputPayloadToHeader: x-payload}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-claims-to-headers}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', outputClaimToHeaders: [{header: x-sub, claim: sub}, {header: X-Nested, claim: realm.roles}, {header: x-sub, claim: sub}]}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-timeout}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', timeout: 1.5s}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-space-delimited}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', spaceDelimitedClaims: [roles, scope, a]}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-space-delimited-empty}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', spaceDelimitedClaims: []}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-all-fields}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a], fromHeaders: [{name: x, prefix: p}], fromParams: [q], fromCookies: [c], outputPayloadToHeader: o, forwardOriginalToken: true, outputClaimToHeaders: [{header: h, claim: c}], timeout: 30s}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-fetched}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: [{issuer: i, jwksUri: "http://keys.test:8080/keys"}]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-fetched-timeout}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: [{issuer: i, jwksUri: "http://keys.test:8080/keys", timeout: 2s}]
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-fetched-no-issuer}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: [{jwksUri: "http://keys.test:8080/keys"}]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-keys-and-address}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: [{issuer: i, jwksUri: "http://keys.test:8080/other", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}]
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-discovered}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: [{issuer: "http://keys.test:8080/openid"}]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-discovered-slash}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: [{issuer: "http://keys.test:8080/openid/"}]
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-not-found}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: [{issuer: i, jwksUri: "http://keys.test:8080/nothing"}]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-unreachable}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: [{issuer: i, jwksUri: "http://127.0.0.1:0/keys"}]
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-not-discovered}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: [{issuer: "http://keys.test:8080/nothing"}]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-issuer-is-no-address}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: [{issuer: somebody}]
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-one-of-two-unreachable}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: [{issuer: b, jwksUri: "http://127.0.0.1:0/keys"}, {issuer: a, jwksUri: "http://keys.test:8080/keys"}]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-thirteen}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i0", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
  - {issuer: "i7", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
  - {issuer: "i1", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
  - {issuer: "i8", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
  - {issuer: "i2", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
  - {issuer: "i9", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
  - {issuer: "i3", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
  - {issuer: "i10", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
  - {issuer: "i4", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
  - {issuer: "i11", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
  - {issuer: "i5", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
  - {issuer: "i12", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
  - {issuer: "i6", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-fourteen-same-issuer}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a0]}
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a1]}
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a2]}
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a3]}
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a4]}
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a5]}
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a6]}
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a7]}
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a8]}
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a9]}
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a10]}
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a11]}
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a12]}
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [a13]}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-required}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', presence: REQUIRED}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-required-two}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "b", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', presence: REQUIRED}
  - {issuer: "a", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', fromHeaders: [{name: x-token}], presence: REQUIRED}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-required-one-of-three}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "c", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
  - {issuer: "b", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', fromHeaders: [{name: x-token}], presence: REQUIRED}
  - {issuer: "a", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
