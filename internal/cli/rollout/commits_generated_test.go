package rollout

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// commitFlows lists sequences of commands for [repository.plan]. The output of one
// that starts with "try" is not committed, and no sync follows it.
var commitFlows = [][]string{
	{"apply own cart 100"},
	{"apply own cart 100 all", "delete own"},
	{"apply own cart 10", "canary own cart 100"},
	{"apply own cart 10", "delete own"},
	{"apply own cart 0", "canary own cart 100"},
	{"try apply own cart 10", "canary own cart 100"},
	{"try apply own cart 100", "canary own cart 50"},
	{"try apply own cart 100", "delete own"},
	{"apply own cart 100", "apply own web 100"},
	{"apply own cart 100", "apply own cart 100 service a/next"},
	{"apply own cart 100", "canary own cart 0", "delete own"},
	{"apply own cart 100", "delete own"},
	{"apply own cart 100", "try canary own cart 0", "delete own"},
	{"apply own cart 100", "try canary own cart 50", "delete own"},
	{"apply own cart 10", "try canary own cart 100", "delete own"},
	{"apply own cart 100", "try apply other cart 100", "delete own"},
	{"apply own cart 100 all", "try canary own cart 0", "delete own"},
	{"apply own cart 100", "apply own cart 100 all"},
	{"apply own cart 100", "apply other web 100", "delete waypoint"},
	{"try apply own cart 100", "try apply other cart 100", "canary other cart 0"},
	{"canary chart cart 100", "canary chart web 10"},
}

// commitPolicies holds the specs of the AuthorizationPolicies of each layout.
var commitPolicies = [][]string{
	{"targetRefs: [{SERVICE: cart}, {SERVICE: web}], ONLY_GET"},
	{"targetRefs: [{GATEWAY: waypoint}], ONLY_GET"},
	{
		"targetRefs: [{SERVICE: cart}], ONLY_GET",
		"selector: {matchLabels: {app: cart}}, rules: [{from: [{source: {principals: [" +
			principalPrefix + "waypoint, " + principalPrefix + "own, " + principalPrefix + "chart]}}]}]",
	},
	{
		"targetRefs: [{SERVICE: cart}], ONLY_GET",
		"targetRefs: [{GATEWAY: own}], action: DENY, rules: [{to: [{operation: {ports: ['80'], methods: [PUT]}}]}]",
	},
}

func pickOne[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// TestCommittedOutputIsComplete follows the fixes of each command, runs it and commits
// its output. A sync and an empty cluster must then decide as the cluster does.
func TestCommittedOutputIsComplete(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 0))
	cases, stopped := len(allTools)*len(commitFlows), 0
	for i := range cases {
		flow := commitFlows[i%len(commitFlows)]
		apps := allTools[i/len(commitFlows)]
		mesh := pickOne(random, apps, apps, pickOne(random, allTools...))
		labeled := pickOne(random, "namespace", "namespace", "services", "services", "nothing")
		policies := pickOne(random, commitPolicies...)
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Logf("%s deploys the workloads and %s the rest; labeled: %s; policies: %q", apps.name, mesh.name, labeled, policies)
			c := &commitCase{repository: newShop(t, apps, mesh, labeled), apps: apps}
			c.writeChart("chart")
			for n, spec := range policies {
				c.write(mesh, "patch AuthorizationPolicy shop/p%d {spec: {%s}}", n, spec)
			}
			c.sync()
			if !c.runFlow(flow) {
				stopped++
			}
		})
	}
	t.Logf("the commands stopped %d of %d flows", stopped, cases)
	if stopped > cases/3 {
		t.Error("too few flows were checked: want at most a third to stop")
	}
}

// A commitCase is a repository whose owner does what the commands say.
type commitCase struct {
	*repository
	apps deployTool // deploys the Services and the new Gateways
}

// runFlow returns false if a command stops, and its fixes do not change that.
func (c *commitCase) runFlow(flow []string) bool {
	start := c.clone()
	hasTrial := false
	for _, command := range flow {
		c.t.Log("$ " + command)
		command, isTrial := strings.CutPrefix(command, "try ")
		hasTrial = hasTrial || isTrial
		p, ok := c.planWithFixes(command)
		if !ok {
			c.t.Logf("stopped: %v %q", p.err, p.Unsafe)
			return false
		}
		c.execute(p)
		if isTrial {
			continue
		}
		c.commit(c.apps, p.toCommit...)
		c.expectSameDecisions("an empty cluster", c.repository, c.inEmptyCluster())
		cluster := c.clone()
		c.expectSameDecisions("a sync", cluster, c.sync())
	}

	c.manifests = start.manifests
	c.expectNoMissingWaypoint("a revert", c.sync().live)
	// Otherwise, a label can survive the revert, so the guide asks for "canary 0%".
	if !hasTrial {
		c.expectSameDecisions("a revert", start, c.repository)
	}
	return true
}

var (
	targetFixPattern = regexp.MustCompile(`^add Gateway (\S+) to the targetRefs in the manifest of AuthorizationPolicy (\S+),`)
	moveFixPattern   = regexp.MustCompile(`^move (\w+) (\S+) off the waypoint in its manifest`)
	forceFixPattern  = regexp.MustCompile(`^if nothing else is unsafe, pass --force`)
)

// planWithFixes deploys the fixes of a command until it may run.
func (c *commitCase) planWithFixes(command string) (p commandPlan, ok bool) {
	for range 3 {
		p = c.plan(command)
		if p.err != nil {
			return p, false
		}
		if gateway, isDelete := strings.CutPrefix(command, "delete "); isDelete {
			c.checkDelete(gateway, p)
		}
		mayForce := len(p.Unsafe) == 1 && slices.ContainsFunc(p.Fixes, forceFixPattern.MatchString)
		if len(p.Unsafe) == 0 || mayForce {
			return p, true
		}
		before := c.clone()
		c.addTargets(p.Fixes)
		for _, fix := range p.Fixes {
			if m := moveFixPattern.FindStringSubmatch(fix); m != nil {
				c.moveOff(m[1], m[2], p)
				if _, gateway, ok := strings.Cut(fix, "a manifest for Gateway "); ok {
					key := "Gateway shop/" + gateway
					c.commit(c.apps, ManifestChange{Object: key, Patch: c.live.object(key).gatewayManifest()})
				}
			} else if strings.Contains(fix, "manifest") && !targetFixPattern.MatchString(fix) {
				c.t.Fatalf("the test cannot check the fix %q", fix)
			}
		}
		if encodeJSON(c.manifests) == encodeJSON(before.manifests) {
			break
		}
		// A sync may also undo a trial, which is not the fault of the fix.
		was, is := newOracle(before.sync().live), newOracle(c.sync().live)
		for _, r := range was.requests() {
			if is.allows(r) && !was.allows(r) {
				c.t.Fatalf("the fixes %q allow %+v", p.Fixes, r)
			}
		}
	}
	return p, false
}

// moveOff gives the manifest of an object the waypoint labels that it has after p.
func (c *commitCase) moveOff(kind, name string, p commandPlan) {
	key := objectKey(kind, "shop", name)
	if kind == "Namespace" {
		key = objectKey(kind, "", name)
	}
	after := c.clone()
	after.execute(p)
	live := fieldsOf(after.live, key)
	for _, fields := range []map[field]string{fieldsOf(c.manifests, key), live} {
		for f := range fields {
			if strings.Contains(f.path, useWaypointLabel) {
				c.manifests[key] = withField(c.manifests[key], f.path, cmp.Or(live[f], "null"))
			}
		}
	}
}

// addTargets edits the manifests of the policies that the matching lines name.
func (c *commitCase) addTargets(lines []string) {
	for _, line := range lines {
		m := targetFixPattern.FindStringSubmatch(line)
		if m == nil {
			continue
		}
		key, gateway := "AuthorizationPolicy shop/"+m[2], m[1]
		if policy := c.manifests.object(key); !policy.targetsGateway(gateway) {
			targets := append(policy.targetRefs(), gatewayTarget(gateway))
			c.manifests[key] = withField(c.manifests[key], "spec|targetRefs", encodeJSON(targets))
		}
	}
}

// checkDelete checks that p objects to a sync exactly if a manifest names the Gateway.
func (c *commitCase) checkDelete(gateway string, p commandPlan) {
	isNamed := false
	for key := range c.manifests {
		if slices.Contains(namedWaypoints(c.manifests, key), gateway) {
			isNamed = true
		}
	}
	objects := strings.Contains(strings.Join(p.Unsafe, "\n"), "whose next sync would set")
	if objects != isNamed {
		c.t.Fatalf("a manifest names the Gateway = %v, but the unsafe changes are %q", isNamed, p.Unsafe)
	}
}

// namedWaypoints returns the values of the waypoint labels anywhere in an object.
func namedWaypoints(s objectSet, key string) (names []string) {
	for f, value := range fieldsOf(s, key) {
		if strings.HasSuffix(f.path, "|"+useWaypointLabel) || strings.HasSuffix(f.path, "|"+canaryLabel) {
			names = append(names, strings.Trim(value, `"`))
		}
	}
	return names
}

func (c *commitCase) expectNoMissingWaypoint(event string, live objectSet) {
	for key := range live {
		for _, name := range namedWaypoints(live, key) {
			if live["Gateway shop/"+name] == nil {
				c.t.Fatalf("after %s, %s names the missing waypoint %s", event, key, name)
			}
		}
	}
}

func (c *commitCase) expectSameDecisions(event string, want, got *repository) {
	was, is := newOracle(want.live), newOracle(got.live)
	for _, r := range was.requests() {
		if was.allows(r) != is.allows(r) || !slices.Equal(was.waypoints(r), is.waypoints(r)) {
			c.t.Fatalf("after %s, %+v is allowed = %v at the waypoints %q, want %v at %q",
				event, r, is.allows(r), is.waypoints(r), was.allows(r), was.waypoints(r))
		}
	}
}

// TestCommandsChangeOnlyTheirAccount runs commands for cart while web uses the same
// waypoint. "crat" and "typo" are misspelled, and cart-waypoint is the default name.
func TestCommandsChangeOnlyTheirAccount(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 0))
	for i := range 60 {
		origin := pickOne(random, "apply", "apply and canary", "chart", "by hand")
		gateway := pickOne(random, "new", "cart-waypoint")
		cart, web := pickOne(random, "10", "100"), pickOne(random, "10", "100")
		scaledDown := pickOne(random, "", "cart", "web")
		verb := pickOne(random, "canary", "canary", "apply")
		account, name := pickOne(random, "cart", "cart", "cart", "crat"), gateway
		if verb == "canary" {
			name = pickOne(random, gateway, gateway, "cart-waypoint", "typo")
		}
		percent := pickOne(random, "0", "0", "20", "100")
		command := strings.Join([]string{verb, name, account, percent}, " ")
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Logf("%s from %s has %s%% of cart and %s%% of web; scaled down: %q\n$ %s", gateway, origin, cart, web, scaledDown, command)
			r := newSharedWaypoint(t, origin, gateway, cart, web)
			if scaledDown != "" {
				r.write(plainKubectl, "patch Deployment shop/%s {spec: {replicas: 0}}", scaledDown)
				r.sync()
			}
			p := r.plan(command)
			if isMisspelled := account != "cart" || name != gateway; isMisspelled {
				if p.err == nil {
					t.Error("the command succeeds, want an error")
				}
				return
			}
			if p.err != nil && verb == "apply" {
				return // it needs pods, and a Gateway that istiod manages
			}
			webBefore := r.shareOf("web", gateway)
			r.mustRun(command)
			if got := r.shareOf("web", gateway); got != webBefore {
				t.Errorf("the waypoint gets %s%% of web, want %s%% as before", got, webBefore)
			}
			if got := r.shareOf("cart", gateway); got != percent {
				t.Errorf("the waypoint gets %s%% of cart, want %s%%", got, percent)
			}
		})
	}
}

// newSharedWaypoint returns a shop whose accounts send the given percentages of their
// traffic to one Gateway. origin says how that was made.
func newSharedWaypoint(t *testing.T, origin, gateway, cart, web string) *repository {
	r := newShop(t, plainKubectl, plainKubectl, "namespace")
	cartVerb, webVerb := "canary", "canary"
	switch origin {
	case "apply":
		cartVerb = "apply"
		webVerb = "apply"
	case "apply and canary":
		cartVerb = "apply"
	case "chart":
		r.writeChart(gateway)
	case "by hand":
		r.writeGateway(plainKubectl, gateway)
	}
	r.sync()
	r.mustRun(fmt.Sprintf("%s %s cart %s", cartVerb, gateway, cart))
	r.mustRun(fmt.Sprintf("%s %s web %s", webVerb, gateway, web))
	return r
}

// shareOf returns the percentage of a Service's connections that the Gateway gets.
func (r *repository) shareOf(service, gateway string) string {
	metadata := r.live.object("Service shop/" + service).Metadata
	switch gateway {
	case metadata.Labels[useWaypointLabel]:
		return "100"
	case metadata.Labels[canaryLabel]:
		return metadata.Annotations[canaryWeightAnnotation]
	}
	return "0"
}
