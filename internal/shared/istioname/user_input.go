package istioname

import (
	"slices"
	"strconv"
	"strings"
)

// A Destination is a Service, or another target of policies, as a user names it.
type Destination struct {
	// Kind is Service, ServiceEntry or Gateway. It is empty for a host name that
	// does not show the object, such as "cart" or "api.example.com".
	Kind string
	// Namespace is empty if the user left it out.
	Namespace, Name string
	// Host is set if the user wrote a host name, and Port if a port followed.
	Host string
	Port uint16
}

// ParseDestination parses KIND/NAMESPACE/NAME, KIND/NAME, NAMESPACE/NAME or a host
// name such as NAME.NAMESPACE, each with an optional ":PORT". It reports whether s
// has one of these forms.
func ParseDestination(s string) (d Destination, ok bool) {
	if name, port, found := strings.Cut(s, ":"); found {
		if n, err := strconv.ParseUint(port, 10, 16); err == nil {
			s = name
			d.Port = uint16(n)
		}
	}
	parts := strings.Split(s, "/")
	if len(parts) > 3 || slices.Contains(parts, "") {
		return d, false
	}
	if len(parts) == 1 {
		d.Host = strings.ToLower(strings.TrimSuffix(s, "."))
		if labels := strings.Split(d.Host, "."); len(labels) == 2 || (len(labels) > 2 && labels[2] == "svc") {
			d.Kind = "Service"
			d.Name = labels[0]
			d.Namespace = labels[1]
		}
		return d, true
	}
	d.Name = parts[len(parts)-1]
	if len(parts) == 3 {
		d.Namespace = parts[1]
	}
	switch kind := strings.ToLower(parts[0]); kind {
	case "service", "svc":
		d.Kind = "Service"
	case "serviceentry", "se":
		d.Kind = "ServiceEntry"
	case "gateway", "gtw":
		d.Kind = "Gateway"
	default:
		d.Kind = "Service"
		d.Namespace = kind
		return d, len(parts) == 2 && kind == parts[0] && !IsWorkloadKind(kind)
	}
	return d, true
}

// IsWorkloadKind reports whether kind, in the singular, is a kind that has pods.
func IsWorkloadKind(kind string) bool {
	switch strings.ToLower(kind) {
	case "workload", "po", "pod", "deploy", "deployment", "replicaset", "sts", "statefulset", "ds", "daemonset",
		"job", "cj", "cronjob":
		return true
	}
	return false
}

// A Client is a client as a user names it.
type Client struct {
	// Kind is ServiceAccount, Workload or Namespace.
	Kind string
	// Namespace is empty if the user left it out, and for the kind Namespace.
	Namespace, Name string
}

// ParseClient returns the possible meanings of s. account is set for NAMESPACE/ACCOUNT,
// sa/NAMESPACE/ACCOUNT, ns/NAMESPACE/sa/ACCOUNT and a Kubernetes user name. object is
// set for any other KIND/NAME or KIND/NAMESPACE/NAME. Both are set for a name such as
// jobs/nightly, and neither for a complete identity; see [ParsePrincipal].
func ParseClient(s string) (account, object Client) {
	if user, ok := strings.CutPrefix(s, "system:serviceaccount:"); ok {
		s = "sa/" + strings.Replace(user, ":", "/", 1)
	}
	parts := strings.Split(s, "/")
	if len(parts) == 4 && parts[0] == "ns" && parts[2] == "sa" {
		parts = []string{"sa", parts[1], parts[3]}
	}
	if len(parts) < 2 || len(parts) > 3 || slices.Contains(parts, "") {
		return account, object
	}
	const label = "abcdefghijklmnopqrstuvwxyz0123456789-"
	object.Name = parts[len(parts)-1]
	if len(parts) == 3 {
		object.Namespace = parts[1]
	} else if strings.Trim(parts[0], label) == "" && strings.Trim(parts[1], label+".") == "" {
		account = Client{"ServiceAccount", parts[0], parts[1]}
	}
	kind := strings.ToLower(parts[0])
	singular := strings.TrimSuffix(kind, "s")
	workload, _, _ := strings.Cut(kind, ".") // as in deployment.apps
	switch {
	case IsWorkloadKind(workload), len(workload) > 3 && IsWorkloadKind(strings.TrimSuffix(workload, "s")):
		object.Kind = "Workload"
	case kind == "sa", singular == "serviceaccount":
		object.Kind = "ServiceAccount"
		if len(parts) == 3 {
			return object, Client{}
		}
	case len(parts) == 2 && (kind == "ns" || singular == "namespace"):
		object.Kind = "Namespace"
	default:
		return account, Client{}
	}
	return account, object
}
