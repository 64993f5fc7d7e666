package demo

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/controlplane"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// These files in the demo's private directory are the input of "waypoint
// conformance".
const (
	meshFile = "mesh.json"
	caFile   = "ca.pem" // the certificate and its key
)

// conformanceCommand returns the command that tests the demo's waypoint.
func (d *runningDemo) conformanceCommand() string {
	path := func(name string) string { return query.ShellQuote(filepath.Join(d.podRootDir, name)) }
	flags := "--send-all"
	if len(d.opts.Backends) > 0 {
		flags = "--path /healthz" // the user's own server must not get arbitrary requests
	}
	if namespace := d.opts.waypoint.Namespace; namespace != "default" {
		flags += " -n " + namespace
	}
	return fmt.Sprintf("%s conformance %s --waypoint %s --admin %s --from 127.0.0.1 -f %s --ca-cert %s --ca-key %[6]s",
		cmp.Or(d.opts.Command, "waypoint"), flags, d.network.Route(netip.AddrPortFrom(d.waypointPodIP, 15008)),
		d.admin.AdminAddr(), path(meshFile), path(caFile))
}

// writeConformanceInput saves the CA, and m as a cluster would report it. The
// user's manifests are not enough, because the demo assigns addresses, waypoints
// and keys.
func (d *runningDemo) writeConformanceInput(m *manifests.Mesh) error {
	objects, err := json.MarshalIndent(object{"apiVersion": "v1", "kind": "List", "items": clusterObjects(m, d.tokenIssuer.jwks)}, "", "  ")
	if err != nil {
		return err
	}
	keyPair, err := d.ca.KeyPairPEM()
	if err != nil {
		return err
	}
	return errors.Join(
		os.WriteFile(filepath.Join(d.podRootDir, meshFile), objects, 0o600),
		os.WriteFile(filepath.Join(d.podRootDir, caFile), keyPair, 0o600))
}

type object = map[string]any

// clusterObjects returns the waypoint, the Services and the policies of m. Each
// JWT rule also has the keys in jwks, as it does in the waypoint.
func clusterObjects(m *manifests.Mesh, jwks string) (all []object) {
	add := func(apiVersion, kind string, metadata object, spec any) {
		all = append(all, object{"apiVersion": apiVersion, "kind": kind, "metadata": metadata, "spec": spec})
	}
	w := m.Waypoint
	gateway := object{"namespace": w.Namespace, "name": w.Name}
	if len(m.Settings) > 0 {
		config, _ := json.Marshal(object{"proxyMetadata": m.Settings}) // strings cannot fail
		gateway["annotations"] = object{"proxy.istio.io/config": string(config)}
	}
	add("gateway.networking.k8s.io/v1", "Gateway", gateway, object{
		"gatewayClassName": "istio-waypoint",
		"listeners": []object{{
			"name":          "mesh",
			"port":          15008,
			"protocol":      "HBONE",
			"allowedRoutes": object{"namespaces": object{"from": "All"}},
		}},
	})
	labels := object{mesh.LabelUseWaypoint: w.Name, mesh.LabelUseWaypointNamespace: w.Namespace}
	for _, s := range m.Services {
		var ports []object
		for _, p := range s.Ports {
			protocol := "http"
			if p.Protocol == mesh.TCP {
				protocol = "tcp"
			}
			ports = append(ports, object{"name": p.Name, "port": p.Number, "appProtocol": protocol})
		}
		add("v1", "Service", object{"namespace": s.Namespace, "name": s.Name, "labels": labels},
			object{"clusterIP": s.VIP, "ports": ports})
	}
	for _, p := range m.Policies {
		add("security.istio.io/v1", "AuthorizationPolicy",
			object{"namespace": p.Namespace, "name": p.Name, "annotations": p.Annotations}, p.Spec)
	}
	for _, a := range controlplane.WithKeys(m.RequestAuthentications, jwks) {
		add("security.istio.io/v1", "RequestAuthentication", object{"namespace": a.Namespace, "name": a.Name}, a.Spec)
	}
	return all
}
