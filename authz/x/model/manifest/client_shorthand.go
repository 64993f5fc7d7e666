package manifest

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A Client is the result of [Set.ResolveClient].
type Client struct {
	Identity string
	Workload string // if the user named one
	// Warning is set if the user may have meant something else.
	Warning string
}

// ResolveClient returns the client with the given name, in a form of
// [istioname.ParseClient]. Any other name is an identity. It looks for a workload
// without a namespace in each of namespaces, and then in all.
func (s *Set) ResolveClient(name string, namespaces ...string) (c Client, err error) {
	account, object := istioname.ParseClient(name)
	mayBeAccount := account.Name != ""
	if object.Kind != "" && (!mayBeAccount || !s.knowsNamespace(account.Namespace)) {
		var w *istio.Workload
		switch {
		case object.Kind == "Workload":
			w, err = s.findWorkload(object.Namespace, object.Name, mayBeAccount, append(namespaces, ""))
		case object.Kind == "Namespace" && (!mayBeAccount || s.knowsNamespace(object.Name)):
			err = fmt.Errorf("a namespace is not one client; name a service account in it, such as %s/default", object.Name)
		case object.Kind == "ServiceAccount" && (!mayBeAccount || s.namesClient(func(_, a string) bool { return a == object.Name })):
			err = fmt.Errorf("the service account has no namespace; write NAMESPACE/%s", object.Name)
		}
		if w != nil {
			c.Workload = w.Name
			account = istioname.Client{Namespace: w.Namespace, Name: w.ServiceAccount}
		} else if account.Namespace != "jobs" { // a common name for a namespace
			c.Warning = fmt.Sprintf("%s is read as the service account %s in the namespace %s, because the input has no %s %s",
				name, account.Name, account.Namespace, object.Kind, object.Name)
		}
	}
	c.Identity = name
	if account.Namespace != "" {
		c.Identity = s.Principal(account.Namespace, account.Name)
	}
	return c, err
}

// knowsNamespace reports whether the input has the namespace, or a policy names it.
func (s *Set) knowsNamespace(name string) bool {
	return s.HasNamespace(name) || s.namesClient(func(pattern, _ string) bool {
		matches, _ := path.Match(pattern, name) // an invalid pattern matches nothing
		// A pattern such as "*s" is no sign of a namespace "ns".
		return matches && (pattern == name || len(pattern) > 2)
	})
}

// namesClient reports whether match is true for a client that some policy names.
func (s *Set) namesClient(match func(namespace, account string) bool) bool {
	for _, rule := range dnf.ExpandRules(s.IstioPolicies()) {
		for _, c := range rule.Constraints {
			values := slices.Concat(c.Values, c.NotValues)
			if c.Attribute.Kind == dnf.Source && slices.ContainsFunc(values, func(v string) bool {
				p, _ := istioname.ParsePrincipal(v)
				first, _, _ := strings.Cut(v, "/")
				return match(cmp.Or(p.Namespace, first), path.Base(v))
			}) {
				return true
			}
		}
	}
	return false
}

// ClientNamespace returns the namespace in the name of a client, or "" if it has
// none.
func ClientNamespace(client string) string {
	if id, ok := istioname.ParsePrincipal(client); ok {
		return id.Namespace
	}
	account, object := istioname.ParseClient(client)
	if object.Kind == "Workload" {
		return object.Namespace
	}
	return account.Namespace
}

// findWorkload returns the named workload. Without a namespace, it looks in each of
// namespaces, in which "" stands for all. If mayBeAccount is true, it is no error that
// files lack the workload.
func (s *Set) findWorkload(namespace, name string, mayBeAccount bool, namespaces []string) (*istio.Workload, error) {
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
