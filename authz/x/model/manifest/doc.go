// Package manifest reads mesh configuration from files so that policies can be
// evaluated offline.
//
//	set, err := manifest.Load([]string{"policies/"}, manifest.Options{})
//	target, err := set.ResolveTarget(manifest.TargetOptions{TargetName: "Service/shop/cart"})
//	rules, err := istio.Compile(set.IstioPolicies(), target.Target)
//
// The API of this package may change in any release.
//
// # Supported input
//
//   - Kubernetes objects in YAML or JSON, as streams of documents or as lists
//     from `kubectl get -o yaml` (List and AuthorizationPolicyList).
//     Directories are searched recursively for *.yaml, *.yml and *.json files,
//     skipping hidden ones. The path "-" means standard input.
//   - Envoy's config_dump and the output of `istioctl proxy-config listener -o
//     json`, from which the RBAC filters of each filter chain are read.
//
// The policy kinds are AuthorizationPolicy and RequestAuthentication. To
// determine which proxies enforce them, the package also reads Namespaces,
// Services, ServiceEntries, Gateways, Pods and pod controllers. MeshConfig is
// read from the istio ConfigMap, from an IstioOperator, or from a standalone
// document. Routes are read as package mesh describes. Other objects that can
// affect a request are listed in [Set.Unknowns], and the rest in
// [Set.IgnoredInputs].
//
// # Errors
//
// An unknown field, a value of the wrong type, conflicting definitions of a
// policy, and a document that is not an object are all errors. Each error names
// the file, line, document, object and field. The errors of all files are
// returned together as [Errors]. [Load] returns no Set if there is an error, so
// a Set never contains a partially understood policy.
//
// YAML is interpreted as in Kubernetes. An unquoted yes, no, on or off is a
// boolean, and a port in a list of strings must be quoted.
//
// # Repositories
//
// The package reads what would be deployed: it finds the files (walk.go),
// follows kustomizations and GitOps objects (deployments.go), and reports every
// file that it does not reach (file_record.go). evidence.go decides whether
// such input concerns the mesh. With [Coverage], a caller that has read a
// cluster declares each kind and namespace complete or unreadable.
//
// Tools' directories, such as .git, and hidden links to directories are never
// read. A symbolic link that was checked out as text is reported like a Git LFS
// pointer. If one variant defines a workload twice, each definition is evaluated.
package manifest
