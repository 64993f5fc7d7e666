package rollout

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// Lost are the policies that somebody enforces today, and that nobody would enforce after the steps.
func (f *Found) Lost(steps []Step) ([]proxypath.Loss, error) {
	now := f.state()
	before, err := now.read()
	if err != nil {
		return nil, err
	}
	for i := range steps {
		if c := steps[i].change; c != nil {
			now.apply(c)
		}
	}
	var out []proxypath.Loss
	for _, after := range now.ways() {
		set, err := after.read()
		if err != nil {
			return nil, err
		}
		lost, err := proxypath.Lost(before, set)
		if err != nil {
			return nil, err
		}
		for _, l := range lost {
			if !slices.Contains(out, l) {
				out = append(out, l)
			}
		}
	}
	return out, nil
}

// state is the objects of the mesh, by kind, namespace and name.
type state map[string]fields

func stateKey(kind, namespace, name string) string { return kind + " " + namespace + "/" + name }

func (f *Found) state() state {
	s := state{}
	for _, list := range [][]object{{f.Namespace}, f.Pods, f.Services, f.entries, f.gateways, f.policies, f.elsewhere} {
		for i := range list {
			o := &list[i]
			var all fields
			if json.Unmarshal(o.raw, &all) == nil { // it has been read before
				s[stateKey(o.Kind, o.Metadata.Namespace, o.Metadata.Name)] = all
			}
		}
	}
	return s
}

func (s state) apply(c *change) {
	key := stateKey(c.kind, c.namespace, c.name)
	switch {
	case c.patch == nil:
		delete(s, key)
		return
	case s[key] == nil && c.patch["kind"] == nil:
		return // a Deployment, of which the pods are here
	}
	s[key] = merge(s[key], c.patch)
}

// merge is a JSON merge patch (RFC 7396). What was there before is not changed.
func merge(to, patch fields) fields {
	out := maps.Clone(to)
	if out == nil {
		out = fields{}
	}
	for name, value := range patch {
		inner, isObject := value.(fields)
		switch {
		case value == nil:
			delete(out, name)
		case isObject:
			old, _ := out[name].(fields)
			out[name] = merge(old, inner)
		default:
			out[name] = value
		}
	}
	return out
}

// ways are the meshes that connections see: each one goes through one waypoint, the Service's own or the one that gets a share. Policies have to hold at both.
func (s state) ways() []state {
	shared := maps.Clone(s)
	second := false
	for key, o := range s {
		meta, _ := o["metadata"].(fields)
		labels, _ := meta["labels"].(fields)
		if canary, ok := labels[useCanary].(string); ok && canary != "" && canary != "none" {
			second = true
			shared[key] = merge(o, fields{"metadata": fields{"labels": fields{useWaypoint: canary, useNamespace: labels[canaryNamespace]}}})
		}
	}
	if second {
		return []state{s, shared}
	}
	return []state{s}
}

// read makes of the state what package way answers for.
func (s state) read() (*manifest.Set, error) {
	var sources []manifest.Source
	for _, key := range slices.Sorted(maps.Keys(s)) {
		b, err := json.Marshal(s[key])
		if err != nil {
			return nil, err
		}
		sources = append(sources, manifest.Source{Name: key, Data: b})
	}
	set, err := manifest.Read(sources, manifest.Options{})
	if err != nil {
		return nil, fmt.Errorf("cannot determine where the policies are enforced: %w", err)
	}
	set.Mesh.Partial = false // the namespace has been read in full
	return set, nil
}
