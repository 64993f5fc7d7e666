package conformance

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// A KubeCluster provides access, through kubectl, to a Kubernetes cluster that
// runs Istio.
type KubeCluster struct {
	Kubectl kubectl.Command
	// Installation selects the waypoint and, optionally, istiod's namespace.
	Installation installation.Options
	// UserNamespace is the namespace to check, if the waypoint is in another one.
	UserNamespace string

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
