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
	{"targetRefs: [{SERVICE: cart}], ONLY_GET", cartAdmitsWaypoint},
}

// cartAdmitsWaypoint is the policy with which the security guide prevents a bypass.
const cartAdmitsWaypoint = "selector: {matchLabels: {app: cart}}, rules: [{from: [{source: {principals: [" + principalPrefix + "waypoint]}}]}]"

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

// TestFixesSurviveDeploymentAndRevert follows the fixes of a move with each tool. The
// next deployment and its revert must change no decision, before the commit or after it.
func TestFixesSurviveDeploymentAndRevert(t *testing.T) {
	t.Parallel()
	const onGateway = "targetRefs: [{GATEWAY: waypoint}], ONLY_GET"
	layouts := [][]string{
		{onGateway},
		{"targetRefs: [{SERVICE: cart}], ONLY_GET", cartAdmitsWaypoint},
		{onGateway, cartAdmitsWaypoint},
	}
	commands := []string{"apply own cart 100", "apply own cart 10", "canary chart cart 100", "apply own cart 100 all"}
	random := rand.New(rand.NewPCG(1, 0))
	for _, tool := range allTools {
		for i := range len(layouts) * len(commands) {
			policies, command := layouts[i/len(commands)], commands[i%len(commands)]
			labeled := pickOne(random, "namespace", "namespace", "services")
			t.Run(fmt.Sprint(tool.name, "/", i), func(t *testing.T) {
				t.Parallel()
				t.Logf("labeled: %s; policies: %q\n$ %s", labeled, policies, command)
				c := &commitCase{repository: newShop(t, tool, tool, labeled), apps: tool}
				c.writeChart("chart")
				if strings.HasSuffix(command, " all") {
					c.write(tool, "label Gateway shop/waypoint istio.io/waypoint-for=all")
					c.write(tool, "label Namespace /shop istio.io/use-waypoint=waypoint")
				}
				for n, spec := range policies {
					c.write(tool, "patch AuthorizationPolicy shop/p%d {spec: {%s}}", n, spec)
				}
				c.checkMoveAndRevert(command)
			})
		}
	}
}

// checkMoveAndRevert runs a command that changes no decision.
func (c *commitCase) checkMoveAndRevert(command string) {
	start := c.sync().clone()
	check := func(event string) {
		c.expectSameAccess(event, start, c.repository)
		c.expectSameAccess(event+" and a deployment", start, c.clone().sync())
		reverted := c.clone()
		reverted.manifests = start.manifests
		c.expectSameAccess(event+" and a revert", start, reverted.sync())
	}
	p, ok := c.planWithFixes(command)
	if !ok || len(p.Unsafe) > 0 {
		c.t.Fatalf("the command stops after its fixes: %v %q", p.err, p.Unsafe)
	}
	check("the fixes")
	c.execute(p)
	if words := strings.Fields(command); c.shareOf("cart", words[1]) != words[3] {
		c.t.Fatalf("the waypoint gets %s%% of cart, want %s%%", c.shareOf("cart", words[1]), words[3])
	}
	check("the move")
	c.commit(c.apps, p.toCommit...)
	c.sync()
	check("the commit")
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
	admitFixPattern  = regexp.MustCompile(`^add the principal (\S+) beside (\S+) in the manifest of AuthorizationPolicy (\S+),`)
	pinFixPattern    = regexp.MustCompile(
		`^in the same deployment, give (the pods of )?(\w+) (\S+) the label (\S+)=([^ ,]+)(?: and the annotation (\S+)=("\d+"))?,`)
	forceFixPattern = regexp.MustCompile(`^move \w+ \S+ by commits`)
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
		for _, fix := range c.editManifests(p.Fixes) {
			if m := moveFixPattern.FindStringSubmatch(fix); m != nil {
				c.moveOff(m[1], m[2], p)
				if _, gateway, ok := strings.Cut(fix, "a manifest for Gateway "); ok {
					key := "Gateway shop/" + gateway
					c.commit(c.apps, ManifestChange{Object: key, Patch: c.live.object(key).gatewayManifest()})
				}
			} else if strings.Contains(fix, "manifest") || strings.HasPrefix(fix, "kubectl") {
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

// editManifests follows the fixes that spell out their edit, and returns the others.
func (c *commitCase) editManifests(fixes []string) (others []string) {
	for _, fix := range fixes {
		if m := targetFixPattern.FindStringSubmatch(fix); m != nil {
			c.addTarget("AuthorizationPolicy shop/"+m[2], m[1])
		} else if m := admitFixPattern.FindStringSubmatch(fix); m != nil {
			key, added, existing := "AuthorizationPolicy shop/"+m[3], encodeJSON(m[1]), encodeJSON(m[2])
			c.manifests[key] = c.parse(strings.ReplaceAll(encodeJSON(c.manifests[key]), existing, existing+","+added))
		} else if m := pinFixPattern.FindStringSubmatch(fix); m != nil {
			key, metadata := objectKey(m[2], "shop", m[3]), "metadata"
			if m[1] != "" {
				metadata = "spec|template|metadata"
			}
			c.manifests[key] = withField(c.manifests[key], metadata+"|labels|"+m[4], encodeJSON(m[5]))
			if m[6] != "" {
				c.manifests[key] = withField(c.manifests[key], metadata+"|annotations|"+m[6], m[7])
			}
		} else {
			others = append(others, fix)
		}
	}
	return others
}

func (c *commitCase) addTarget(key, gateway string) {
	if policy := c.manifests.object(key); !policy.targetsGateway(gateway) {
		targets := append(policy.targetRefs(), gatewayTarget(gateway))
		c.manifests[key] = withField(c.manifests[key], "spec|targetRefs", encodeJSON(targets))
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

// expectSameAccess checks that each waypoint that gets requests decides them as in want.
func (c *commitCase) expectSameAccess(event string, want, got *repository) {
	was, is := newOracle(want.live), newOracle(got.live)
	for _, r := range was.requests() {
		for _, waypoint := range is.waypointsInUse(r) {
			if isAllowed := is.allowsThrough(r, waypoint); isAllowed != was.allows(r) {
				c.t.Fatalf("after %s, %+v is allowed = %v at the waypoint %q", event, r, isAllowed, waypoint)
			}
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
