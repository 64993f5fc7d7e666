package rollout

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// This file decides requests as Istio does, for the few fields that
// TestNothingOpensByAccident uses. It must share no code with the commands.

// An oracleObject has the fields of any object that the oracle reads.
type oracleObject struct {
	Kind     string
	Metadata struct {
		Name                string
		Labels, Annotations map[string]string
	}
	Spec struct {
		Selector struct {
			App         string
			MatchLabels struct{ App string }
		}
		Ports []struct {
			Name string
			Port int
		}
		Action     string
		TargetRefs []struct{ Kind, Name string }
		Rules      []oracleRule
	}
}

type oracleRule struct {
	From []struct{ Source struct{ Principals []string } }
	To   []struct {
		Operation struct{ Methods, Ports []string }
	}
}

// An oracleRequest is an HTTP request, or a TCP connection if method is empty.
type oracleRequest struct {
	kind, name     string // of the Service or pod
	port           int
	client, method string
}

// An oracle holds the objects of namespace shop by kind and name.
type oracle map[string]*oracleObject

func newOracle(objects map[string]map[string]any) oracle {
	all := oracle{}
	for _, decoded := range objects {
		var o oracleObject
		text, err := json.Marshal(decoded)
		if err == nil {
			err = json.Unmarshal(text, &o)
		}
		if err != nil {
			panic(err)
		}
		all[o.Kind+" "+o.Metadata.Name] = &o
	}
	return all
}

// requests returns requests of each kind to each Service and application pod.
func (all oracle) requests() (requests []oracleRequest) {
	for _, key := range slices.Sorted(maps.Keys(all)) {
		o := all[key]
		add := func(port int, methods ...string) {
			for _, client := range []string{"ops", "web", "stranger"} {
				for _, method := range methods {
					requests = append(requests, oracleRequest{o.Kind, o.Metadata.Name, port, client, method})
				}
			}
		}
		if o.Kind == "Pod" && o.Metadata.Labels["app"] != "" {
			add(80, "GET", "POST", "PUT")
			add(8080, "GET", "POST", "PUT")
			add(9000, "")
		}
		for _, port := range o.Spec.Ports {
			if port.Name == "tcp" {
				add(port.Port, "")
			} else {
				add(port.Port, "GET", "POST", "PUT")
			}
		}
	}
	return requests
}

// waypoints returns the waypoints that may get r. The empty name means none.
func (all oracle) waypoints(r oracleRequest) []string {
	o := all[r.kind+" "+r.name]
	name, labeled := o.Metadata.Labels["istio.io/use-waypoint"]
	if !labeled {
		name = all["Namespace shop"].Metadata.Labels["istio.io/use-waypoint"]
	}
	g := all["Gateway "+name]
	if g == nil || (r.kind == "Pod" && g.Metadata.Labels["istio.io/waypoint-for"] != "all") {
		return []string{""}
	}
	if canary := o.Metadata.Labels["istio.io/use-waypoint-canary"]; all["Gateway "+canary] != nil {
		return []string{name, canary}
	}
	return []string{name}
}

// allows reports whether r succeeds through one of its waypoints.
func (all oracle) allows(r oracleRequest) bool {
	return slices.ContainsFunc(all.waypoints(r), func(w string) bool { return all.allowsThrough(r, w) })
}

// waypointsInUse is like waypoints, but leaves out a canary without a weight.
func (all oracle) waypointsInUse(r oracleRequest) []string {
	if weight := all[r.kind+" "+r.name].Metadata.Annotations["istio.io/use-waypoint-canary-weight"]; weight == "" || weight == "0" {
		return all.waypoints(r)[:1]
	}
	return all.waypoints(r)
}

func (all oracle) allowsThrough(r oracleRequest, waypoint string) bool {
	if waypoint == "" {
		return all.podsAdmit(r, r.client)
	}
	return all.waypointAllows(r, waypoint) && all.podsAdmit(r, waypoint)
}

func (all oracle) waypointAllows(r oracleRequest, waypoint string) bool {
	return all.decide(r, func(p *oracleObject) bool {
		return slices.ContainsFunc(p.Spec.TargetRefs, func(t struct{ Kind, Name string }) bool {
			return (t.Kind == "Gateway" && t.Name == waypoint) || (t.Kind == r.kind && t.Name == r.name)
		})
	})
}

func (all oracle) podsAdmit(r oracleRequest, account string) bool {
	o := all[r.kind+" "+r.name]
	app := o.Spec.Selector.App + o.Metadata.Labels["app"] // only one is set
	r.client = account
	return all.decide(r, func(p *oracleObject) bool { return p.Spec.Selector.MatchLabels.App == app })
}

// isCutOff reports whether the pods deny the destination of r to every client.
func (all oracle) isCutOff(r oracleRequest) bool {
	senders := all.waypoints(r)
	if senders[0] == "" {
		senders = []string{"ops", "web", "stranger"}
	}
	return !slices.ContainsFunc(senders, func(account string) bool { return all.podsAdmit(r, account) })
}

func (all oracle) decide(r oracleRequest, applies func(*oracleObject) bool) bool {
	needsAllow, allowed := false, false
	for _, p := range all {
		if p.Kind != "AuthorizationPolicy" || !applies(p) {
			continue
		}
		denies := p.Spec.Action == "DENY"
		matches := slices.ContainsFunc(p.Spec.Rules, func(rule oracleRule) bool { return rule.matches(r, denies) })
		if denies && matches {
			return false
		}
		if !denies {
			needsAllow = true
			allowed = allowed || matches
		}
	}
	return allowed || !needsAllow
}

// matches reports whether rule, which has at most one source and one operation,
// matches r. On TCP, a condition on methods holds only in a DENY rule.
func (rule *oracleRule) matches(r oracleRequest, denies bool) bool {
	for _, from := range rule.From {
		if !slices.ContainsFunc(from.Source.Principals, func(p string) bool { return strings.HasSuffix(p, "/sa/"+r.client) }) {
			return false
		}
	}
	for _, to := range rule.To {
		if ports := to.Operation.Ports; ports != nil && !slices.Contains(ports, fmt.Sprint(r.port)) {
			return false
		}
		ignoresMethods := to.Operation.Methods == nil || (r.method == "" && denies)
		if !ignoresMethods && !slices.Contains(to.Operation.Methods, r.method) {
			return false
		}
	}
	return true
}

// isClosedByAccident reports whether the TCP port of r is closed to every client,
// but would be open to one if it served HTTP.
func (all oracle) isClosedByAccident(r oracleRequest) bool {
	isOpen := func(methods ...string) bool {
		for _, r.client = range []string{"ops", "web", "stranger"} {
			for _, r.method = range methods {
				if all.allows(r) {
					return true
				}
			}
		}
		return false
	}
	return !isOpen("") && isOpen("GET", "POST", "PUT")
}
