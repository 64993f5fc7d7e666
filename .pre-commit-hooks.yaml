# Hooks for https://pre-commit.com. See docs/guides/review-policies-in-ci.md for setup.
- id: waypoint-authz-lint
  name: lint Istio authorization policies
  description: Finds errors and risky patterns in AuthorizationPolicy and RequestAuthentication resources.
  entry: waypoint authz lint
  args: [.]
  language: golang
  files: \.(ya?ml|json)$
  pass_filenames: false # Findings depend on other manifests, so always lint the whole repository.
