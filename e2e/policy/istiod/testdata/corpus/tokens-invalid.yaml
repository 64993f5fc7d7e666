# RequestAuthentications that istiod's validation rejects.
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-invalid-no-issuer}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: [{audiences: [a], jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}]
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-invalid-empty-audience}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', audiences: [""]}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-invalid-bad-address}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: [{issuer: i, jwksUri: "ftp://a/keys"}]
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-invalid-bad-keys}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules: [{issuer: i, jwks: "not JSON"}]
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-invalid-header-no-name}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', fromHeaders: [{prefix: p}]}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-invalid-empty-param}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', fromParams: [""]}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-invalid-empty-cookie}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', fromCookies: [""]}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-invalid-claim-no-header}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', outputClaimToHeaders: [{claim: c}]}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-invalid-claim-bad-header}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', outputClaimToHeaders: [{header: "a b", claim: c}]}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-invalid-timeout-negative}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', timeout: -1s}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-invalid-timeout-too-short}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', timeout: 0.0001s}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-invalid-field-unknown}
spec:
  targetRefs: [{group: "", kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "i", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}', issuers: [a]}
