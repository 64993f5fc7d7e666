package conformance

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/internal/cli/installation"
	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
)

// A KubeCluster provides access, through kubectl, to a Kubernetes cluster that
// runs Istio.
type KubeCluster struct {
	Kubectl kubectl.Command
	// Installation selects the waypoint and, optionally, istiod's namespace.
	Installation installation.Options

	istio        *installation.Istio
	portForwards []*kubectl.PortForward
}

// Istio returns the installation that serves the waypoint. Only the first call
// accesses the cluster.
func (c *KubeCluster) Istio(ctx context.Context) *installation.Istio {
	if c.istio == nil {
		c.istio = installation.Discover(ctx, c.Kubectl, c.Installation)
	}
	return c.istio
}

// ForwardPort forwards a local port to a port of target until Close is called,
// and returns the local address.
func (c *KubeCluster) ForwardPort(ctx context.Context, namespace, target string, port int) (string, error) {
	tunnel, err := c.Kubectl.ForwardPort(ctx, namespace, target, port)
	if err != nil {
		return "", err
	}
	c.portForwards = append(c.portForwards, tunnel)
	return tunnel.Address, nil
}

// Close stops all port forwarding.
func (c *KubeCluster) Close() {
	for _, tunnel := range c.portForwards {
		tunnel.Close()
	}
}

// CheckGateway returns an error if the Gateway does not exist.
func (c *KubeCluster) CheckGateway(ctx context.Context, namespace, gateway string) error {
	out, err := c.Kubectl.Run(ctx, "", "get", "gateways.gateway.networking.k8s.io", "-n", namespace,
		"-o", "jsonpath={.items[*].metadata.name}")
	names := strings.Fields(string(out))
	if err != nil || slices.Contains(names, gateway) {
		return err
	}
	hint := "check the namespace (-n)"
	if len(names) > 0 {
		hint = "existing Gateways: " + strings.Join(names, ", ")
	}
	return fmt.Errorf("the Gateway %s does not exist in namespace %s; %s", gateway, namespace, hint)
}

// configResourceKinds are the resource kinds that determine the policies that a
// waypoint must enforce. A namespace administrator may lack permission to read
// them in other namespaces.
var configResourceKinds = []string{
	"authorizationpolicies.security.istio.io", "requestauthentications.security.istio.io", "services",
	"serviceentries.networking.istio.io",
	"gateways.gateway.networking.k8s.io",
}

// ReadPolicies returns the objects that determine the policies that a waypoint in
// namespace must enforce. The notes describe resources that could not be read.
func (c *KubeCluster) ReadPolicies(
	ctx context.Context, namespace string,
) (set *manifest.Set, notes []string, unreadable Unreadable, err error) {
	var objects [][]byte
	for _, kind := range configResourceKinds {
		b, err := c.Kubectl.Run(ctx, "", "get", kind, "--all-namespaces", "-o", "json")
		if err != nil {
			if b, err = c.Kubectl.Run(ctx, "", "get", kind, "-n", namespace, "-o", "json"); err != nil {
				return nil, nil, unreadable, err
			}
			readable := namespace
			if root := c.Istio(ctx).RootNamespace; strings.HasPrefix(kind, "authorizationpolicies") {
				unreadable.Reason = "the policies in the root namespace " + root + " cannot be listed"
				if inRoot, err := c.Kubectl.Run(ctx, "", "get", kind, "-n", root, "-o", "json"); err == nil {
					unreadable = Unreadable{Reason: "the policies in its namespace cannot be listed", ExceptNamespace: namespace}
					if root != namespace {
						objects = append(objects, inRoot)
						readable += " and in " + root
					}
				}
			}
			notes = append(notes,
				fmt.Sprintf("%s can be read only in namespace %s, so resources in other namespaces that affect this waypoint are not considered",
					kind, readable))
		}
		objects = append(objects, b)
	}
	b, err := c.Kubectl.Run(ctx, "", "get", "namespaces", "-o", "json")
	if err != nil {
		if b, err = c.Kubectl.Run(ctx, "", "get", "namespace", namespace, "-o", "json"); err != nil {
			return nil, nil, unreadable, err
		}
	}
	objects = append(objects, b)
	if istio := c.Istio(ctx); istio.MeshErr != nil {
		unreadable = Unreadable{Reason: "the mesh configuration cannot be read"}
		notes = append(notes, fmt.Sprintf("%v; assuming the root namespace %s and the trust domain %s", istio.MeshErr,
			istio.RootNamespace, istio.TrustDomain))
		objects = append(objects, fmt.Appendf(nil, `{"rootNamespace": %q, "trustDomain": %q}`, istio.RootNamespace,
			istio.TrustDomain))
	} else {
		objects = append(objects, istio.MeshConfigMap)
	}
	var sources []manifest.SourceFile
	for i, o := range objects {
		sources = append(sources, manifest.SourceFile{Name: fmt.Sprintf("cluster-%d.json", i), Data: o})
	}
	set, err = manifest.Read(sources, manifest.Options{Namespace: namespace})
	return set, notes, unreadable, err
}

// ServiceAccounts returns the service accounts of all namespaces, as
// <namespace>/<name>. If those cannot be listed, it returns only the service
// accounts in namespace.
func (c *KubeCluster) ServiceAccounts(ctx context.Context, namespace string) ([]string, error) {
	list := []string{
		"get", "serviceaccounts", "-o", `jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.name}{"\n"}{end}`,
	}
	b, err := c.Kubectl.Run(ctx, "", append(list, "--all-namespaces")...)
	if err != nil {
		b, err = c.Kubectl.Run(ctx, "", append(list, "-n", namespace)...)
	}
	return strings.Fields(string(b)), err
}

// WaypointIdentity returns the identity of the waypoint's pods, for use as
// [Client.WaypointIdentity]. It reads the service account from the Deployment,
// because the account may differ from the default, which is the Gateway's name.
func (c *KubeCluster) WaypointIdentity(ctx context.Context, namespace, gateway string) (string, error) {
	account, err := c.Kubectl.Run(ctx, "", "get", "deployment", gateway, "-n", namespace, "-o",
		"jsonpath={.spec.template.spec.serviceAccountName}")
	return "ns/" + namespace + "/sa/" + cmp.Or(string(account), "default"), err
}

// RootCerts returns the mesh's PEM-encoded root certificates, from the
// ConfigMap that istiod creates in each namespace.
func (c *KubeCluster) RootCerts(ctx context.Context, namespace string) ([]byte, error) {
	b, err := c.Kubectl.Run(ctx, "", "get", "configmap", "istio-ca-root-cert", "-n", namespace, "-o", "json")
	if err != nil {
		return nil, err
	}
	var m struct {
		Data map[string]string `json:"data"`
	}
	if err := json.Unmarshal(b, &m); err != nil {
		return nil, err
	}
	return []byte(m.Data["root-cert.pem"]), nil
}

// CreateToken creates a service account token that istiod's CA accepts.
func (c *KubeCluster) CreateToken(ctx context.Context, namespace, account string) (string, error) {
	b, err := c.Kubectl.Run(ctx, "", "create", "token", account, "-n", namespace, "--audience", "istio-ca")
	return strings.TrimSpace(string(b)), err
}
