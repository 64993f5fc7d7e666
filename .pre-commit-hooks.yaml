# For https://pre-commit.com: docs/guides/review-policies-in-ci.md says how a repository uses them.
- id: waypoint-authz-lint
  name: lint Istio's policies
  description: finds mistakes in AuthorizationPolicy and RequestAuthentication objects
  entry: waypoint authz lint
  args: [.]
  language: golang
  files: \.(ya?ml|json)$
  pass_filenames: false # what a policy does depends on the files around it
