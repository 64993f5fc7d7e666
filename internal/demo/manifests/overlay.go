package manifests

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// loose is an object of which only names are read.
type loose struct {
	Kind     string `json:"kind"`
	Metadata struct {
		Name, Namespace string
	} `json:"metadata"`
	Spec json.RawMessage `json:"spec"`
}

type ref struct {
	Kind, Name, Namespace string
	Port                  uint16
}

// Complete lays manifests that are no whole mesh over others that are one: each of their objects takes the place of one with the same kind and name, and
// policies take the place of all others. What they name and nobody defines is made up, so that a policy or a route can be tried alone; made says what.
// Manifests with a Gateway and a Service are a whole mesh, and stay as they are.
func Complete(own, defaults []File) (all []File, made []string) {
	o := &overlay{defined: map[string]bool{}}
	for _, f := range own {
		o.read(f)
	}
	if o.defined["Gateway"] && o.defined["Service"] {
		return own, nil
	}
	rest := File{Name: "defaults", Demo: true}
	for _, f := range defaults {
		texts, _ := manifest.Split(f.Data)
		for _, text := range texts {
			var d loose
			if yaml.Unmarshal(text, &d) != nil || d.Kind == "" || o.defined[key(d.Kind, d.Metadata.Namespace, d.Metadata.Name)] ||
				(d.Kind == "AuthorizationPolicy" || d.Kind == "Gateway") && o.defined[d.Kind] {
				continue
			}
			if g := o.gateway; d.Kind == "Gateway" && g.Name != "" {
				text = []byte(strings.Replace(string(text), "name: "+d.Metadata.Name, "name: "+g.Name+"\n  namespace: "+g.Namespace, 1))
			}
			o.defined[key(d.Kind, d.Metadata.Namespace, d.Metadata.Name)] = true
			rest.Data = append(append(rest.Data, "\n---\n"...), text...)
		}
	}
	return append(slices.Clone(own), rest, File{Name: "generated manifests", Data: o.makeUp()}), o.made
}

type overlay struct {
	defined  map[string]bool // kinds, and kinds with names
	reading  string          // the kind of the object that is read
	gateway  ref             // the one that policies name
	services []ref           // that somebody names
	accounts []Account
	made     []string
}

func namespaced(ns string) string {
	if ns == "" {
		return "default"
	}
	return ns
}

func key(kind, namespace, name string) string {
	if kind == "Namespace" {
		return kind + " " + name
	}
	return kind + " " + namespaced(namespace) + "/" + name
}

// read notes what a file defines and names. What is wrong with it, Load will say.
func (o *overlay) read(f File) {
	texts, _ := manifest.Split(f.Data)
	for _, text := range texts {
		var d loose
		if yaml.Unmarshal(text, &d) != nil || d.Kind == "" {
			continue
		}
		ns := namespaced(d.Metadata.Namespace)
		o.defined[d.Kind], o.defined[key(d.Kind, ns, d.Metadata.Name)] = true, true
		o.reading = d.Kind
		var v any
		if json.Unmarshal(d.Spec, &v) == nil {
			o.names(v, "", ns)
		}
	}
}

// names finds the objects that a spec names.
func (o *overlay) names(v any, field, namespace string) {
	switch v := v.(type) {
	case []any:
		for _, x := range v {
			o.names(x, field, namespace)
		}
	case map[string]any:
		if field == "targetRefs" || field == "parentRefs" || field == "backendRefs" {
			o.named(v, namespace)
			return
		}
		for name, x := range v {
			o.names(x, name, namespace)
		}
	case string:
		if field == "hosts" && o.reading == "VirtualService" || field == "host" {
			ns, name := serviceOf(v, namespace)
			o.services = append(o.services, ref{Name: name, Namespace: ns})
		}
		account := strings.Split(v, "/")
		switch {
		case strings.Contains(v, "*"):
		case field == "principals" && len(account) == 5 && account[1] == "ns" && account[3] == "sa":
			o.accounts = append(o.accounts, Account{account[2], account[4]})
		case field == "namespaces":
			o.accounts = append(o.accounts, Account{v, "default"})
		}
	}
}

func (o *overlay) named(v map[string]any, namespace string) {
	b, err := json.Marshal(v)
	r := ref{Namespace: namespace}
	if err != nil || json.Unmarshal(b, &r) != nil || r.Name == "" {
		return
	}
	switch r.Kind {
	case "Gateway":
		o.gateway = ref{Name: r.Name, Namespace: r.Namespace}
	case "Service", "": // a backend without a kind is a Service
		o.services = append(o.services, r)
	}
}

// makeUp writes a Service with a pod for each that is named and not there, and the accounts that may call.
func (o *overlay) makeUp() []byte {
	var out strings.Builder
	for _, s := range o.services {
		if o.defined[key("Service", s.Namespace, s.Name)] {
			continue
		}
		o.defined[key("Service", s.Namespace, s.Name)] = true
		port := s.Port
		for _, other := range o.services { // a policy does not name the port that a route does
			if port == 0 && other.Name == s.Name && other.Namespace == s.Namespace {
				port = other.Port
			}
		}
		if port == 0 {
			port = 80
		}
		o.made = append(o.made, fmt.Sprintf("Service %s/%s, port %d", s.Namespace, s.Name, port))
		fmt.Fprintf(&out, `
---
apiVersion: v1
kind: Service
metadata: {name: %[1]q, namespace: %[2]q}
spec: {selector: {app: %[1]q}, ports: [{name: http, port: %[3]d}]}
---
apiVersion: v1
kind: Pod
metadata: {name: %[1]q, namespace: %[2]q, labels: {app: %[1]q}}
spec: {serviceAccountName: %[1]q, containers: [{name: app}]}
`, s.Name, s.Namespace, port)
	}
	for _, a := range o.accounts {
		if o.defined[key("ServiceAccount", a.Namespace, a.Name)] {
			continue
		}
		o.defined[key("ServiceAccount", a.Namespace, a.Name)] = true
		o.made = append(o.made, "ServiceAccount "+a.String())
		fmt.Fprintf(&out, "\n---\napiVersion: v1\nkind: ServiceAccount\nmetadata: {name: %q, namespace: %q}\n", a.Name, a.Namespace)
	}
	return []byte(out.String())
}
