package manifest

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/istioname"
	"github.com/gowaypoint/gowaypoint/internal/lazyregexp"
)

var shorthandPattern = lazyregexp.New(`^([a-z0-9-]+)/([a-z0-9.-]+)$`)

// ExpandClient returns the identity of a client that is written as
// NAMESPACE/ACCOUNT. It returns any other client unchanged. The trust domain is
// the first of trustDomains, or else the mesh's.
func (s *Set) ExpandClient(client string, trustDomains []string) string {
	m := shorthandPattern().FindStringSubmatch(client)
	if m == nil {
		return client
	}
	domain := slices.Concat(trustDomains, s.TrustDomains())[0]
	return istioname.Principal{TrustDomain: domain, Namespace: m[1], ServiceAccount: m[2]}.String()
}

// workloadKinds lists kubectl's names for the kinds that have pods.
var workloadKinds = []string{
	"deploy", "deployment", "deployments", "sts", "statefulset", "statefulsets", "ds", "daemonset", "daemonsets",
	"po", "pod", "pods", "job", "jobs", "cj", "cronjob", "cronjobs", "workload",
}

// parseWorkloadName parses KIND/NAME or KIND/NAMESPACE/NAME.
func parseWorkloadName(client string) (namespace, name string, ok bool) {
	parts := strings.Split(client, "/")
	kind, _, _ := strings.Cut(strings.ToLower(parts[0]), ".") // as in deployment.apps
	if !slices.Contains(workloadKinds, kind) {
		return "", "", false
	}
	switch len(parts) {
	case 2:
		return "", parts[1], true
	case 3:
		return parts[1], parts[2], true
	}
	return "", "", false
}

// ClientNamespace returns the namespace in the name of a client, or "" if it has
// none.
func ClientNamespace(client string) string {
	if namespace, _, ok := parseWorkloadName(client); ok {
		return namespace
	}
	if m := shorthandPattern().FindStringSubmatch(client); m != nil {
		return m[1]
	}
	if id, ok := istioname.ParsePrincipal(client); ok {
		return id.Namespace
	}
	return ""
}

// FindClient returns the workload that client names as KIND/NAME or
// KIND/NAMESPACE/NAME. Without a namespace, it looks in each of namespaces, in
// which "" stands for all. It returns nil if client has another form, or if it
// may be NAMESPACE/ACCOUNT for a namespace that is named like a kind.
func (s *Set) FindClient(client string, namespaces ...string) (*istio.Workload, error) {
	namespace, name, ok := parseWorkloadName(client)
	if !ok {
		return nil, nil
	}
	prefix, _, _ := strings.Cut(client, "/")
	mayBeAccount := shorthandPattern().MatchString(client)
	if mayBeAccount && s.HasNamespace(prefix) {
		return nil, nil
	}
	if namespace != "" {
		namespaces = []string{namespace}
	}
	for _, in := range namespaces {
		var found []*istio.Workload
		for i := range s.Mesh.Workloads {
			w := &s.Mesh.Workloads[i]
			isNamed := w.Name == name || s.podWorkloads[w.Namespace+"/"+name] == w.Namespace+"/"+w.Name
			if isNamed && (in == "" || in == w.Namespace) {
				found = append(found, w)
			}
		}
		for _, w := range found {
			if w.Namespace != found[0].Namespace {
				return nil, fmt.Errorf("namespaces %s and %s both have the workload %s; write Workload/NAMESPACE/%s",
					found[0].Namespace, w.Namespace, name, name)
			}
			if w.ServiceAccount != found[0].ServiceAccount {
				return nil, fmt.Errorf("its pods use the service accounts %s and %s; name one as %s/ACCOUNT",
					found[0].ServiceAccount, w.ServiceAccount, w.Namespace)
			}
		}
		if found != nil {
			return found[0], nil
		}
	}
	// Only a cluster shows that there is no namespace such as "jobs".
	if fromCluster := s.podWorkloads != nil; mayBeAccount && !fromCluster {
		return nil, nil
	}
	if s.podWorkloads != nil && !s.IsComplete(KindWorkload, namespace) {
		name += " among those that you may read"
	}
	return nil, fmt.Errorf("found no workload named %s; write it as KIND/NAMESPACE/NAME, or name its service account as NAMESPACE/ACCOUNT", name)
}
