package authzcmd

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// leftoverDenial closes the pods of cart since Istio 1.31.6 and 1.32.2, and has no effect before.
func leftoverDenial(name string) string {
	return policyYAML(name, cartSelector+", action: DENY, rules: [{to: [{operation: {paths: ['/debug/*']}}]}]")
}

func cartLogLine(path string) string {
	return fmt.Sprintf(`{"method":"GET","path":%q,"code":200,"cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local",`+
		`"principal":"spiffe://cluster.local/ns/web/sa/front"}`+"\n", path)
}

const dependsOnRelease = "the decision depends on the patch release of Istio"

func TestCheckTriesEveryPatchRelease(t *testing.T) {
	const check = "check m.yaml --for shop/cart --source web/front --source-ip 10.1.2.3 "
	leftover := filesFromManifests(ambientMesh(), leftoverDenial("p"))
	noWeb := policyYAML("no-web", cartSelector+", action: DENY, rules: [{from: [{source: {namespaces: [web]}}]}]")
	deniedAnyway := filesFromManifests(ambientMesh(), leftoverDenial("p"), noWeb)
	atEnvoy := func(rule string) map[string]string {
		return filesFromManifests(meshWithWaypoint(waypointWithImage("")), policyYAML("p", cartTargetRef+", action: DENY, rules: ["+rule+"]"))
	}
	noPost := atEnvoy("{to: [{operation: {methods: [POST]}}]}")
	noLowercasePost := atEnvoy("{to: [{operation: {methods: [post]}}]}")
	noHost := atEnvoy("{when: [{key: 'request.headers[host]', values: [cart]}]}")
	noAddress := atEnvoy("{from: [{source: {ipBlocks: [10.0.0.0/8]}}]}")
	noDottedName := atEnvoy("{from: [{source: {namespaces: [w.b]}}]}")
	dryRun := filesFromManifests(ambientMesh(), strings.Replace(noWeb, "metadata: {", "metadata: {annotations: {istio.io/dry-run: 'true'}, ", 1))
	// The empty selector closes the pods again, after the trust domain has opened them.
	twoChanges := filesFromManifests(ambientMesh(), "---\nmeshConfig: {trustDomain: cluster.local}\n",
		policyYAML("a", cartSelector+", rules: [{from: [{source: {trustDomains: [cluster.local]}}]}]"),
		policyYAML("b", "selector: {}, action: DENY, rules: [{}]"))
	runCommandCases(t, []commandCase{
		{"no version", leftover, check, exitError, "DEPENDS: " + dependsOnRelease},
		{"the older patches", leftover, check + "--istio 1.31", exitError, "if Istio is older than 1.31.6: ALLOW"},
		{"the newer patches", leftover, check + "--istio 1.31", exitError, "if Istio is 1.31.6 or later: DENY"},
		{"a minor version without the change", leftover, check + "--istio 1.30", exitOK, "ALLOW"},
		{"explain", leftover, strings.Replace(check, "check", "explain", 1), exitError, "if Istio is older than 1.32.2: ALLOW"},
		{"all deny", deniedAnyway, check, exitDenied, "!release"},
		{"sidecars", filesFromManifests(sidecarMesh(), leftoverDenial("p")), check, exitOK, "!release"},
		{"three ranges", twoChanges, check, exitError, "if Istio is 1.32.1 or later, but older than 1.32.2: ALLOW"},

		{"uppercase method", noPost, check + "--istio 1.31 --method POST", exitDenied, "DENY"},
		{"lowercase method", noPost, check + "--istio 1.31 --method post", exitError, "if Istio is 1.31.2 or later: DENY"},
		{"lowercase rule", noLowercasePost, check + "--istio 1.31 --method POST", exitError, dependsOnRelease},
		{"case of a host", noHost, check + "--istio 1.30 --host CART", exitError, "if Istio is 1.30.8 or later: DENY"},
		{"address", noAddress, check + "--istio 1.31", exitError, "if Istio is 1.31.4 or later: DENY"},
		{"unescaped name", noDottedName, check + "--istio 1.29", exitError, "if Istio is older than 1.29.3: DENY"},
		{"dry run", dryRun, check + "--istio 1.25", exitError, "if Istio is 1.25.2 or later: ALLOW"},
	})
}

// TestHintsAskForRelease verifies that each command asks once, and offers no version to copy.
func TestHintsAskForRelease(t *testing.T) {
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "a.yaml", ambientMesh())
	testutil.WriteFile(t, "b.yaml", ambientMesh()+leftoverDenial("p"))
	testutil.WriteFile(t, "cases.yaml", "cases: [{name: closed, for: shop/cart, from: web/front, to: GET /debug/vars, expect: deny}]")
	testutil.WriteFile(t, "log", strings.Replace(cartLogLine("/"), "inbound-vip", "outbound", 1))
	version := regexp.MustCompile(`istio:? 1\.\d`)
	for _, command := range []string{
		"check b.yaml --for shop/cart --source web/front",
		"test -f b.yaml cases.yaml",
		"replay -f b.yaml log",
		"replay -f b.yaml --before a.yaml log",
		"diff a.yaml b.yaml --for shop/cart",
	} {
		args := strings.Fields(command)
		out, code := runForStdout(t, args...)
		out += runForStderr(args...)
		if code == exitOK || strings.Count(out, "--istio") != 1 || version.MatchString(out) {
			t.Errorf("%s: got exit code %d, want a failure that asks once for --istio, without a version:\n%s", command, code, out)
		}
	}
}

func TestCasesNameRelease(t *testing.T) {
	const test = "test -f m.yaml cases.yaml"
	files := func(head, expect string) map[string]string {
		return map[string]string{
			"m.yaml":     ambientMesh() + leftoverDenial("p"),
			"cases.yaml": head + "\ncases: [{name: debug, for: shop/cart, from: web/front, to: GET /debug/vars, expect: " + expect + "}]\n",
			"other.yaml": "cases: [{name: debug, for: shop/cart, from: web/front, expect: allow}]\nistio: 1.32.1\n",
		}
	}
	runCommandCases(t, []commandCase{
		{"no release", files("", "deny"), test, exitDenied, dependsOnRelease},
		{"flag", files("", "deny"), test + " --istio 1.32.2", exitOK, "1 passed"},
		{"newer patch", files("istio: 1.31.6", "deny"), test, exitOK, "1 passed"},
		{"older patch", files("istio: 1.31.5", "deny"), test, exitDenied, "+ ALLOWED"},
		{"minor version", files("istio: 1.31", "deny"), test, exitDenied, dependsOnRelease},
		{"trailing zero", files("istio: 1.30", "allow"), test, exitOK, "1 passed"},
		{"quoted", files("istio: 'v1.30'", "allow"), test, exitOK, "1 passed"},
		{"the flag overrides", files("istio: 1.30", "deny"), test + " --istio 1.32.2", exitOK, "1 passed"},
		{"each file has its own", files("istio: 1.32.2", "deny"), test + " other.yaml", exitOK, "2 passed"},
		{"too old", files("istio: 1.3", "allow"), test, exitError, "!passed"},
		{"empty", files("istio:", "allow"), test, exitError, "!passed"},
	})

	t.Chdir(t.TempDir())
	for name, text := range files("istio: 1.40", "deny") {
		testutil.WriteFile(t, name, text)
	}
	for command, want := range map[string]string{
		test:                     "cases.yaml: istiod 1.40 is newer than the supported versions",
		test + " --istio 1.32.2": "cases.yaml names Istio 1.40, but --istio overrides it",
	} {
		if notes := runForStderr(strings.Fields(command)...); !strings.Contains(notes, want) {
			t.Errorf("%s: the notes lack %q:\n%s", command, want, notes)
		}
	}
}

// TestAddressesAtOlderEnvoyWaypoint covers the releases in which the peer is an internal address.
func TestAddressesAtOlderEnvoyWaypoint(t *testing.T) {
	const check = "check m.yaml --for shop/cart --source web/front --source-ip 10.1.2.3 --istio "
	envoy := meshWithWaypoint(waypointWithImage(""))
	gowaypoint := meshWithWaypoint(waypointWithImage("example.com/gowaypoint:1"))
	var all []commandCase
	for _, c := range []struct {
		spec            string
		internal, fixed int
	}{
		{"action: DENY, rules: [{from: [{source: {ipBlocks: [10.0.0.0/8]}}]}]", exitOK, exitDenied},
		{"action: DENY, rules: [{from: [{source: {ipBlocks: [0.0.0.0/0, '::/0']}}]}]", exitOK, exitDenied},
		{"action: DENY, rules: [{when: [{key: source.ip, values: [10.1.2.3]}]}]", exitOK, exitDenied},
		{"action: DENY, rules: [{from: [{source: {notIpBlocks: [10.0.0.0/8]}}]}]", exitDenied, exitOK},
		{"rules: [{from: [{source: {ipBlocks: [10.0.0.0/8]}}]}]", exitDenied, exitOK},
		{"rules: [{from: [{source: {notIpBlocks: [10.0.0.0/8]}}]}]", exitOK, exitDenied},
	} {
		atWaypoint := policyYAML("p", cartTargetRef+", "+c.spec)
		all = append(all,
			commandCase{"older Envoy, " + c.spec, filesFromManifests(envoy, atWaypoint), check + "1.31.2", c.internal, ""},
			commandCase{"fixed Envoy, " + c.spec, filesFromManifests(envoy, atWaypoint), check + "1.31.4", c.fixed, ""},
			commandCase{"gowaypoint, " + c.spec, filesFromManifests(gowaypoint, atWaypoint), check + "1.31.2", c.fixed, ""},
			commandCase{"sidecar, " + c.spec, filesFromManifests(sidecarMesh(), policyYAML("p", cartSelector+", "+c.spec)), check + "1.31.2", c.fixed, ""},
			commandCase{"unknown proxy, " + c.spec, filesFromManifests(atWaypoint), check + "1.31.2", exitError, "the waypoint's proxy"})
	}
	runCommandCases(t, all)

	mesh := tempFile(t, "m.yaml", envoy+policyYAML("p", cartTargetRef+", rules: [{from: [{source: {ipBlocks: [10.0.0.0/8]}}]}]"))
	log := tempFile(t, "log", strings.Replace(cartLogLine("/"), "{", `{"downstream_direct_remote_address":"10.1.2.3:4567",`, 1))
	expectAuthzOutput(t, exitDenied, "DENIED -> ALLOWED", "replay", "-f", mesh, "--istio", "1.31.2", log)
	if warning := runForStderr("check", mesh, "--source", "web/front", "--istio", "1.31.2"); !strings.Contains(warning, "gowaypoint may allow") {
		t.Errorf("check does not say that gowaypoint may allow the request:\n%s", warning)
	}
}

func TestDiffDoubtsOnlyWhereReleasesDisagree(t *testing.T) {
	const depends = "depends on the patch release"
	ownDomain := ambientMesh() + "---\nmeshConfig: {trustDomain: corp.example}\n"
	admitting := func(accounts ...string) string {
		principals := "cluster.local/ns/web/sa/" + strings.Join(accounts, ", cluster.local/ns/web/sa/")
		return ownDomain + policyYAML("p", cartSelector+", rules: [{from: [{source: {principals: ["+principals+"]}}]}]")
	}
	runCommandCases(t, []commandCase{
		{"rename", diffSides(leftoverDenial("a"), leftoverDenial("b")), diffFiles, exitOK, "no decision changes"},
		{"rename in ambient mode", diffSides(ambientMesh()+leftoverDenial("a"), ambientMesh()+leftoverDenial("b")), diffFiles, exitOK, "!" + depends},
		{"sorted principals", diffSides(admitting("b", "a"), admitting("a", "b")), diffFiles, exitOK, "!" + depends},
		{"new principal", diffSides(admitting("a"), admitting("a", "b")), diffFiles, exitError, depends},
		{"new denial", added(ambientMesh(), leftoverDenial("a")), diffFiles, exitError, depends},
		{"removed denial", diffSides(ambientMesh()+leftoverDenial("a"), ambientMesh()), diffFiles, exitError, depends},
	})
}

// TestDiffTriesChangesInIstiod edits policies that only a waypoint enforces.
func TestDiffTriesChangesInIstiod(t *testing.T) {
	const depends = "depends on the patch release"
	denying := func(name, rule string) string {
		return meshWithWaypoint(waypointWithImage("")) + policyYAML(name, cartTargetRef+", action: DENY, rules: ["+rule+"]")
	}
	method := func(name string) string { return "{to: [{operation: {methods: [" + name + "]}}]}" }
	host := func(name string) string { return "{when: [{key: 'request.headers[host]', values: [" + name + "]}]}" }
	methodCase := diffSides(denying("p", method("post")), denying("p", method("POST")))
	hostCase := diffSides(denying("p", host("Cart")), denying("p", host("cart")))
	const diff = diffFiles + " --istio 1.31"
	runCommandCases(t, []commandCase{
		{"case of a method", methodCase, diff, exitError, "1.31.2 changed how istiod translates the methods of shop/p"},
		{"case of a host", hostCase, diff, exitError, "1.31.4 changed how istiod translates the hosts of shop/p"},
		{"older patch", hostCase, diff + ".3", exitDenied, "!" + depends},
		{"newer patch", hostCase, diff + ".4", exitOK, "no decision changes"},
		{"rename", diffSides(denying("a", host("Cart")), denying("b", host("Cart"))), diff, exitOK, "no decision changes"},
		{"uppercase methods", diffSides(denying("p", method("POST")), denying("p", method("PUT"))), diff, exitDenied, "!" + depends},
	})
}

// TestDiffOfAddressesAtOlderEnvoyWaypoint has an edit that opens /admin only on such a waypoint.
func TestDiffOfAddressesAtOlderEnvoyWaypoint(t *testing.T) {
	const (
		admin    = "to: [{operation: {paths: [/admin]}}]"
		fromAll  = "from: [{source: {ipBlocks: [0.0.0.0/0, '::/0']}}], " + admin
		internal = "an Envoy waypoint tests an internal address"
		diff     = diffFiles + " --istio 1.31"
	)
	denying := func(image, name, rule string) string {
		return meshWithWaypoint(waypointWithImage(image)) + policyYAML(name, cartTargetRef+", action: DENY, rules: [{"+rule+"}]")
	}
	edit := func(image string) map[string]string {
		return diffSides(denying(image, "p", admin), denying(image, "p", fromAll))
	}
	runCommandCases(t, []commandCase{
		{"minor version", edit(""), diff, exitError, internal},
		{"older patch", edit(""), diff + ".3", exitError, internal},
		{"newer patch", edit(""), diff + ".4", exitOK, "no decision changes"},
		{"no version", edit(""), diffFiles, exitOK, "no decision changes"},
		{"gowaypoint", edit("example.com/gowaypoint:1"), diff, exitOK, "no decision changes"},
		{"rename", diffSides(denying("", "a", fromAll), denying("", "b", fromAll)), diff, exitOK, "no decision changes"},
	})
}

// TestSuggestTriesEveryPatchRelease has a Service that only the newer releases close.
func TestSuggestTriesEveryPatchRelease(t *testing.T) {
	const suggest = "suggest -f m.yaml log"
	files := map[string]string{
		"m.yaml": ambientMesh() + serviceYAML("idle", "") + policyYAML("nothing", "selector: {matchLabels: {app: idle}}, action: DENY, "+
			"rules: [{to: [{operation: {paths: ['/debug/*']}}]}]"),
		"log": strings.Replace(cartLogLine("/"), "inbound-vip", "outbound", 1),
	}
	runCommandCases(t, []commandCase{
		{"no version", files, suggest, exitOK, "Service/shop/idle stays open to every client in some patch releases"},
		{"older patch", files, suggest + " --istio 1.32.1", exitOK, "Service/shop/idle gets no policy for its callers"},
		{"newer patch", files, suggest + " --istio 1.32.2", exitOK, "!Service/shop/idle"},
		{"invalid version", files, suggest + " --istio latest", exitError, "!kind:"},
	})
}

// TestHintForHTTPDenialClosesEveryService pastes the hint's targetRefs into a policy.
func TestHintForHTTPDenialClosesEveryService(t *testing.T) {
	alias := func(name, more string) string {
		return objectYAML("v1", "Service", name, "", more+"selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 8080}]")
	}
	mesh := meshWithWaypoint(waypointWithImage(""), alias("cart-v1", ""), serviceYAML("other", ""))
	out, _ := runAuthz(t, "lint", tempFile(t, "m.yaml", mesh+alias("peers", "clusterIP: None, ")+leftoverDenial("p")))
	targetRefs := regexp.MustCompile(`targetRefs: \[.*?\]`).FindString(out)
	if want := `targetRefs: [{kind: Service, group: "", name: "cart"}, {kind: Service, group: "", name: "cart-v1"}]`; targetRefs != want {
		t.Fatalf("the hint has %q, want %q:\n%s", targetRefs, want, out)
	}

	fixed := filesFromManifests(mesh,
		policyYAML("copy", targetRefs+", action: DENY, rules: [{to: [{operation: {paths: ['/debug/*'], ports: ['80']}}]}]"),
		policyYAML("pods", cartSelector+", rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/waypoint]}}]}]"))
	const check = "check m.yaml --source web/front --for "
	runCommandCases(t, []commandCase{
		{"lint", fixed, "lint m.yaml --disable path-bypass", exitOK, "!ztunnel"},
		{"first Service", fixed, check + "shop/cart --path /debug/vars", exitDenied, "shop/copy"},
		{"second Service", fixed, check + "shop/cart-v1 --path /debug/vars", exitDenied, "shop/copy"},
		{"pods", fixed, check + "Workload/shop/cart --path /debug/vars", exitDenied, "DENY"},
		{"another path", fixed, check + "shop/cart-v1 --path /items", exitOK, "ALLOW"},
		{"another Service", fixed, check + "shop/other --path /debug/vars", exitOK, "ALLOW"},
	})
}
