package rollout

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// nextCommit returns what a command of [repository.plan] prints with "-o yaml".
func (r *repository) nextCommit(command, version string) *Commit {
	r.t.Helper()
	sn := (&scenario{t: r.t, objects: r.live, release: r.deployed, version: version}).snapshot("shop")
	sn.ByCommits = true
	p := planIn(sn, command)
	if p.err != nil {
		r.t.Fatalf("%s: %v", command, p.err)
	}
	return sn.NextCommit(strings.Fields(command)[1], p.steps)
}

// commitAndDeploy makes c in the repository, as a user who redirects the Gateway.
func (r *repository) commitAndDeploy(tool deployTool, gateway string, c *Commit) {
	key := "Gateway shop/" + gateway
	r.commit(tool, c.Edits...)
	delete(r.manifests, key)
	if !c.RemovesGateway {
		r.commit(tool, ManifestChange{Object: key, Patch: c.Gateway})
	}

	r.sync()
	if c.RemovesGateway && tool.keep == "" { // the tool does not prune
		delete(r.live, key)
		delete(r.deployed, key)
		r.settle()
	}
}

// followCommits deploys the commits of a command until none is left, and returns them.
// After the first, it leaves out --image. No state on the way may change a decision.
func (c *commitCase) followCommits(command, version string) (commits []*Commit) {
	c.t.Helper()
	words := strings.Fields(command)
	for {
		commit := c.nextCommit(strings.Join(words, " "), version)
		c.t.Logf("$ %s\n%s", words, formatCommit(commit))
		switch {
		case len(commit.Unsafe) > 0:
			c.t.Fatalf("the command stops: %q", commit.Unsafe)
		case commit.Gateway == "" && words[0] != "delete":
			c.t.Fatal("the output lacks the Gateway")
		case len(commits) > 0 && commit.Left != commits[len(commits)-1].Left-1:
			c.t.Fatalf("%d commits are left, want %d", commit.Left, commits[len(commits)-1].Left-1)
		case len(commits) > 0 && !commit.ChangesGateway && commit.Gateway != "" && commit.Gateway != commits[len(commits)-1].Gateway:
			c.t.Fatal("the Gateway has changed, although the commit says that it has not")
		case commit.Left == 0:
			return commits
		}

		before := c.clone()
		c.commitAndDeploy(c.apps, words[1], commit)
		c.checkPartialDeployments(before)
		c.expectSameDecisions("the commit, in an empty cluster", c.repository, c.inEmptyCluster())
		commits = append(commits, commit)
		if words[0] == "apply" {
			words = append(words, "-")
			words = append(words[:5], "-")
		}
	}
}

// checkPartialDeployments checks the states in which one object of the last commit has
// been deployed, and in which all have. A tool applies them in any order.
func (c *commitCase) checkPartialDeployments(before *repository) {
	c.t.Helper()
	c.expectSameAccess("the commit", before, c.repository)
	keys := slices.Concat(slices.Collect(maps.Keys(before.manifests)), slices.Collect(maps.Keys(c.manifests)))
	slices.Sort(keys)
	for _, key := range slices.Compact(keys) {
		if encodeJSON(before.manifests[key]) == encodeJSON(c.manifests[key]) {
			continue
		}
		partial := before.clone()
		partial.tools = c.tools
		delete(partial.manifests, key)
		if c.manifests[key] != nil {
			partial.manifests[key] = c.manifests[key]
		}
		c.expectNoMissingWaypoint("the deployment of only "+key, partial.sync().live)
		c.expectSameAccess("the deployment of only "+key, before, partial)
	}
}

func formatCommit(c *Commit) string {
	text := fmt.Sprintf("left: %d\n", c.Left) + formatList("purpose", c.Purpose) + formatList("note", c.Notes) +
		formatList("command", c.Commands) + formatEffects(&c.Effects)
	if c.ChangesGateway {
		text += c.Gateway
	}
	for _, edit := range c.Edits {
		text += "---\n" + edit.Patch
	}
	return text
}

func newCommitCase(t *testing.T, tool deployTool, labeled string, policies ...string) *commitCase {
	c := &commitCase{repository: newShop(t, tool, tool, labeled), apps: tool}
	for n, spec := range policies {
		c.write(tool, "patch AuthorizationPolicy shop/p%d {spec: {%s}}", n, spec)
	}
	c.sync()
	return c
}

const (
	getAtGateway = "targetRefs: [{GATEWAY: waypoint}], ONLY_GET"
	getAtService = "targetRefs: [{SERVICE: cart}], ONLY_GET"
)

func TestCommitsOfMoveAndDeletion(t *testing.T) {
	c := newCommitCase(t, flux, "namespace", getAtGateway, cartAdmitsWaypoint)
	start := c.clone()
	outputs := golden.NewCases(t, "")
	for _, command := range []string{"apply own cart -", "delete own"} {
		for i, commit := range c.followCommits(command, "1.31.0") {
			outputs.Add(fmt.Sprintf("%s: commit %d", command, i+1), formatCommit(commit))
		}
	}

	for _, key := range []string{"AuthorizationPolicy shop/p0", "AuthorizationPolicy shop/p1", "Gateway shop/own"} {
		if got, want := encodeJSON(c.live[key]["spec"]), encodeJSON(start.live[key]["spec"]); got != want {
			t.Errorf("%s has the spec %s, want %s as at first", key, got, want)
		}
	}
}

// TestCommitsAreSafeInTheirOrder moves a Service and moves it back with each tool.
func TestCommitsAreSafeInTheirOrder(t *testing.T) {
	t.Parallel()
	layouts := [][]string{
		{getAtGateway},
		{getAtService},
		{getAtService, cartAdmitsWaypoint},
		{getAtGateway, cartAdmitsWaypoint},
	}
	flows := [][]string{
		{"apply own cart 100", "delete own"},
		{"apply own cart 10", "canary own cart 50", "canary own cart 100", "canary own cart 0", "delete own"},
		{"apply own cart 100", "apply own web 100", "apply own cart 100 - a/next", "apply own cart 0 - -"},
		{"canary chart cart 100", "canary chart cart 0"},
	}
	random := rand.New(rand.NewPCG(1, 0))
	for _, tool := range allTools {
		for i, flow := range flows {
			policies, labeled := pickOne(random, layouts...), pickOne(random, "namespace", "services")
			t.Run(fmt.Sprint(tool.name, "/", i), func(t *testing.T) {
				t.Parallel()
				t.Logf("labeled: %s; policies: %q", labeled, policies)
				c := newCommitCase(t, tool, labeled, policies...)
				c.writeChart("chart")
				c.sync()
				for _, command := range flow {
					c.followCommits(command, "1.31.0")
					words := append(strings.Fields(command), "cart", "0")
					if got := c.shareOf(words[2], words[1]); got != words[3] {
						t.Fatalf("after %s, the waypoint gets %s%%, want %s%%", command, got, words[3])
					}
					if words[0] == "delete" && c.live["Gateway shop/own"] != nil {
						t.Fatal("the Gateway still exists")
					}
				}
			})
		}
	}
}

func TestHandoverNeedsCommitsOnlyWhereItWorks(t *testing.T) {
	for _, c := range []struct {
		labeled, version string
		want             int
	}{
		{"namespace", "1.31.0", 4},
		{"namespace", "1.30.0", 2},
		{"nothing", "1.31.0", 2},
	} {
		shop := newCommitCase(t, argoCD, c.labeled)
		if got := len(shop.followCommits("apply own cart -", c.version)); got != c.want || shop.shareOf("cart", "own") != "100" {
			t.Errorf("%+v: %d commits give the waypoint %s%%", c, got, shop.shareOf("cart", "own"))
		}
	}
}

func TestCommitsMovePodsThatNameTheirWaypoint(t *testing.T) {
	c := newCommitCase(t, flux, "services", getAtGateway)
	c.write(flux, "label Gateway shop/waypoint istio.io/waypoint-for=all")
	c.write(flux, "patch Deployment shop/cart {spec: {template: {metadata: {labels: {istio.io/use-waypoint: waypoint}}}}}")
	c.sync()

	c.followCommits("apply own cart - all", "1.31.0")
	for _, key := range []string{"Service shop/cart", "Pod shop/cart-0"} {
		if got := c.live.object(key).Metadata.Labels[useWaypointLabel]; got != "own" {
			t.Errorf("%s uses waypoint %q, want own", key, got)
		}
	}
}

func TestCommitsAddTrafficType(t *testing.T) {
	for _, first := range []string{"service", "workload"} {
		t.Run(first, func(t *testing.T) {
			c := newCommitCase(t, flux, "services", getAtService)
			c.write(flux, "label Gateway shop/waypoint istio.io/waypoint-for=all")
			c.write(flux, "patch Deployment shop/cart {spec: {template: {metadata: {labels: {istio.io/use-waypoint: waypoint}}}}}")
			c.sync()
			expectWaypoint := func(want string) {
				t.Helper()
				for _, key := range []string{"Service shop/cart", "Pod shop/cart-0"} {
					if got := c.live.object(key).Metadata.Labels[useWaypointLabel]; got != want {
						t.Errorf("%s uses waypoint %q, want %s", key, got, want)
					}
				}
			}

			c.followCommits("apply own cart - "+first, "1.31.0")
			c.followCommits("apply own cart - all", "1.31.0")
			expectWaypoint("own")
			c.followCommits("canary own cart 0", "1.31.0")
			expectWaypoint("waypoint")
		})
	}
}

func TestFirstCommitKeepsInheritedCanary(t *testing.T) {
	c := newCommitCase(t, flux, "namespace", getAtService)
	c.writeGateway(flux, "other")
	c.write(flux, "label Namespace /shop %s=other", canaryLabel)
	c.write(flux, "annotate Namespace /shop %s=100", canaryWeightAnnotation)
	c.sync()

	c.commitAndDeploy(flux, "own", c.nextCommit("apply own cart -", "1.31.0"))
	canary, weight := declaredCanary(c.live.object("Service shop/cart"), c.live.object("Namespace /shop"))
	if canary.name != "other" || weight != "100" {
		t.Errorf("the Service has the canary %q with weight %s, want other with 100", canary.name, weight)
	}
}

func TestCommitsCatchUpWithCluster(t *testing.T) {
	for _, tool := range allTools {
		t.Run(tool.name, func(t *testing.T) {
			c := newCommitCase(t, tool, "namespace", getAtGateway)
			c.execute(c.plan("apply own cart 100")) // as with --force

			rollback := c.nextCommit("canary own cart 0", "1.31.0")
			if !strings.Contains(fmt.Sprint(rollback.Unsafe), "no commit can remove that label") {
				t.Errorf("a rollback has the unsafe changes %q, want one about the label", rollback.Unsafe)
			}

			// A deployment may undo the move, so the number of commits can grow.
			for i := 0; ; i++ {
				commit := c.nextCommit("apply own cart - - -", "1.31.0")
				if commit.Left == 0 || i > 5 {
					break
				}
				c.commitAndDeploy(tool, "own", commit)
				c.expectNoMissingWaypoint("a commit", c.inEmptyCluster().live)
			}
			other := c.inEmptyCluster()
			c.expectSameDecisions("the commits, in an empty cluster", c.repository, other)
			if got := other.shareOf("cart", "own"); got != "100" {
				t.Errorf("in an empty cluster, the waypoint gets %s%%, want 100%%", got)
			}
		})
	}
}

func TestLabelsAwaitReadyWaypoint(t *testing.T) {
	c := newCommitCase(t, flux, "namespace", getAtService)
	for i, commit := range c.followCommits("apply own cart -", "1.31.0") {
		waits := slices.ContainsFunc(commit.waits, func(s KubectlStep) bool {
			return s.awaitedReadiness != nil && s.awaitedReadiness.waypoint.name == "own"
		})
		if waits != (i > 0) {
			t.Errorf("commit %d waits for the waypoint = %v, want %v", i+1, waits, i > 0)
		}
		if slices.ContainsFunc(commit.waits, func(s KubectlStep) bool { return s.patch != nil || s.restart != nil }) {
			t.Errorf("the waits of commit %d change the cluster", i+1)
		}
	}
}

func TestPinnedServiceMovesWithoutImage(t *testing.T) {
	c := newCommitCase(t, plainKubectl, "namespace", getAtGateway)
	c.commitAndDeploy(plainKubectl, "own", c.nextCommit("apply own cart -", "1.31.0"))
	c.mustRun("apply own cart - - -")
	if got := c.shareOf("cart", "own"); got != "100" {
		t.Errorf("the waypoint gets %s%%, want 100%%", got)
	}
}

func TestInSafeOrder(t *testing.T) {
	r := newCommitCase(t, flux, "namespace", getAtGateway)
	for _, c := range []struct{ command, want string }{
		{"apply own cart 100", "[1 AuthorizationPolicy shop/p0 1 Gateway shop/own 2 Service shop/cart]"},
		{"delete waypoint", "[1 Namespace shop 2 Gateway shop/waypoint]"},
	} {
		var got []any
		for _, change := range InSafeOrder(r.plan(c.command).toCommit) {
			got = append(got, change.Commit, change.Object)
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("%s: got the commits %v, want %s", c.command, got, c.want)
		}
	}
}

func TestPruningKeepsOtherOptions(t *testing.T) {
	manifest := jsonObject{"metadata": jsonObject{"annotations": jsonObject{argoOptionsAnnotation: "Replace=true"}}}
	kept := withPruning(manifest, false)
	if got := stringAt(kept, "metadata", "annotations", argoOptionsAnnotation); got != "Replace=true,Prune=false" {
		t.Errorf("got the options %q, want Replace=true,Prune=false", got)
	}
	if got, want := encodeJSON(withPruning(kept, true)), encodeJSON(manifest); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestCommitRestartsWaypointForBackendThatStays(t *testing.T) {
	c := newCommitCase(t, flux, "namespace", getAtService)
	c.write(flux, `patch HTTPRoute shop/cart {spec: {parentRefs: [{group: "", kind: Service, name: cart}],
		rules: [{backendRefs: [{name: web, port: 80}]}]}}`)
	c.sync()

	// The record of the first move must not stand in for the restart of the second.
	for range 2 {
		commits := c.followCommits("apply own cart 100", "1.31.0")
		restart := commits[len(commits)-3]
		if !restart.ChangesGateway || len(restart.Edits) > 0 || !strings.Contains(restart.Gateway, restartedAnnotation+": cart") {
			t.Errorf("the commit before the move is no restart:\n%s", formatCommit(restart))
		}
		if move := commits[len(commits)-2]; len(move.Commands) > 0 || move.waits[0].RepeatUntil == nil {
			t.Errorf("the move needs the commands %q and first waits for %q, want only a wait for the restart", move.Commands, move.waits[0].Args)
		}
		c.followCommits("canary own cart 0", "1.31.0")
	}
}
