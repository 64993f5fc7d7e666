# A RequestAuthentication is attached in the same way as a policy.
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-targets-service}
spec:
  targetRefs: [{kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "service", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-targets-service-other-name}
spec:
  targetRefs: [{kind: Service, name: ratings}]
  jwtRules:
  - {issuer: "service-other-name", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: other, name: tokens-targets-service-other-namespace}
spec:
  targetRefs: [{kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "service-other-namespace", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: istio-system, name: tokens-targets-service-root-namespace}
spec:
  targetRefs: [{kind: Service, name: reviews}]
  jwtRules:
  - {issuer: "service-root-namespace", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-targets-service-legacy}
spec:
  targetRef: {kind: Service, name: reviews}
  jwtRules:
  - {issuer: "service-legacy", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-targets-entry}
spec:
  targetRefs: [{group: networking.istio.io, kind: ServiceEntry, name: external}]
  jwtRules:
  - {issuer: "entry", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-targets-gateway}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]
  jwtRules:
  - {issuer: "gateway", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: other, name: tokens-targets-gateway-other-namespace}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]
  jwtRules:
  - {issuer: "gateway-other-namespace", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: istio-system, name: tokens-targets-gateway-root-namespace}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]
  jwtRules:
  - {issuer: "gateway-root-namespace", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: istio-system, name: tokens-targets-class}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: GatewayClass, name: istio-waypoint}]
  jwtRules:
  - {issuer: "class", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-targets-class-not-in-root-namespace}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: GatewayClass, name: istio-waypoint}]
  jwtRules:
  - {issuer: "class-not-in-root-namespace", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: mesh-root, name: tokens-targets-class-in-other-root-namespace}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: GatewayClass, name: istio-waypoint}]
  jwtRules:
  - {issuer: "class-in-other-root-namespace", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-targets-several}
spec:
  targetRefs: [{kind: Service, name: reviews}, {kind: Service, name: ratings}, {group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]
  jwtRules:
  - {issuer: "several", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-targets-nothing}
spec:
  jwtRules:
  - {issuer: "nothing", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {namespace: istio-system, name: tokens-targets-nothing-root-namespace}
spec:
  jwtRules:
  - {issuer: "nothing-root-namespace", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
---
apiVersion: security.istio.io/v1beta1
kind: RequestAuthentication
metadata: {namespace: default, name: tokens-targets-selector}
spec:
  selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: waypoint}}
  jwtRules:
  - {issuer: "selector", jwks: '{"keys": [{"kty": "RSA", "kid": "one", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}'}
