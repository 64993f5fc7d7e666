//go:build lab

package lab

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// commitFunctions add to accountFunctions. They keep a chart in the current
// directory, with a file for each object.
const commitFunctions = `
write() { echo "{apiVersion: $1, kind: $2, metadata: {name: $3}, spec: {$4}}" >templates/$2-$3.yaml; }
write_policy() { write security.istio.io/v1 AuthorizationPolicy read "$1, $GET"; }
pin() {
	sed -i 's|name: cart}|name: cart, labels: {istio.io/use-waypoint: waypoint}, annotations: {istio.io/use-waypoint-canary-weight: "0"}}|' \
		templates/Service-cart.yaml
}
admit() { write security.istio.io/v1 AuthorizationPolicy pods "selector: {matchLabels: {app: cart}}, rules: [{from: [{source: {principals: [$1]}}]}]"; }
helm3() { $HELM/helm3 upgrade --install app . -n $NS --take-ownership; }
helm4() { $HELM/helm4 upgrade --install app . -n $NS --take-ownership; }
rollback() { $HELM/helm4 rollback app $1 -n $NS; }
client_side() { k apply -f templates; }
argo() { k apply --field-manager argocd-controller -f templates; }
server_side() { k apply --server-side --force-conflicts --field-manager deployer -f templates; }
`

// bothGateways expands to the targetRefs for the old and the new waypoint.
const bothGateways = `$(on Gateway 'waypoint}, {kind: Gateway, group: gateway.networking.k8s.io, name: cart-waypoint')`

// A commitTest deploys the Service cart from a repository, and commits what the
// commands print. Its policy allows only GET.
type commitTest struct {
	*accountTest
	dir string
}

// testCommits checks that a move stays safe when its output is committed and reverted.
func (mt *meshTest) testCommits(ctx context.Context, t *testing.T) {
	helmDir, err := findHelm()
	testutil.NoError(t, err)
	tests := map[string]func(*commitTest){
		"helm-rollback": (*commitTest).rollbackAfterMove,
		"helm-canary":   (*commitTest).rollbackAfterPromotion,
		"kubectl-apply": func(c *commitTest) { c.revertAfterMove("client_side") },
		"helm3-fixes":   func(c *commitTest) { c.revertFixes("helm3") },
		"kubectl-patch": func(c *commitTest) { c.uncommittedTarget("client_side") },
		"by-commits":    func(c *commitTest) { c.moveByCommits("client_side", "$(on Gateway waypoint)") },
		"reconciled":    (*commitTest).undoneByReconciler,
	}
	if isLongRun() {
		for _, tool := range []string{"helm3", "helm4"} {
			tests["gateway-commits-"+tool] = func(c *commitTest) { c.moveByCommits(tool, "$(on Gateway waypoint)") }
			tests["service-commits-"+tool] = func(c *commitTest) { c.moveByCommits(tool, "$(on Service cart)") }
		}
		for _, tool := range []string{"helm4", "argo", "client_side", "server_side"} {
			tests["fixes-"+strings.ReplaceAll(tool, "_", "-")] = func(c *commitTest) { c.revertFixes(tool) }
		}
		for _, tool := range []string{"helm3", "server_side"} {
			tests["patch-"+strings.ReplaceAll(tool, "_", "-")] = func(c *commitTest) { c.uncommittedTarget(tool) }
		}
		tests["server-side-revert"] = func(c *commitTest) { c.revertAfterMove("server_side") }
		tests["helm-uncommitted"] = (*commitTest).rollbackBeforeCommit
		tests["helm-forced"] = (*commitTest).releaseAfterForce
		tests["helm-first"] = (*commitTest).firstWaypoint
		tests["helm-image"] = (*commitTest).adoptedImage
		tests["helm-pods"] = (*commitTest).podTemplate
		tests["helm-client-side"] = (*commitTest).clientSideHelm
		for _, tool := range []string{"helm3", "helm4", "argo", "client_side", "server_side"} {
			tests["delete-"+strings.ReplaceAll(tool, "_", "-")] = func(c *commitTest) { c.deleteAfterCommit(tool) }
		}
	}
	for namespace, test := range tests {
		t.Run(namespace, func(t *testing.T) {
			t.Parallel()
			c := &commitTest{mt.newAccountTest(ctx, t, namespace), filepath.Join(stateDir, namespace)}
			testutil.NoError(t, os.MkdirAll(filepath.Join(c.dir, "templates"), 0o700))
			testutil.NoError(t, os.WriteFile(c.dir+"/functions.sh", []byte("HELM="+helmDir+commitFunctions), 0o600))
			c.run(`k delete service cart; echo '{apiVersion: v2, name: app, version: 0.1.0}' >Chart.yaml
				write v1 Service cart "selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 5000}]"
				write_policy "$(on Service cart)"`, 0)
			test(c)
		})
	}
}

// run is like [accountTest.run], in the repository.
func (c *commitTest) run(script string, code int, texts ...string) {
	c.t.Helper()
	c.accountTest.run("cd "+c.dir+"; . ./functions.sh\n"+script, code, texts...)
}

// commit runs a command, and merges the changes that it prints into the repository.
func (c *commitTest) commit(command string) {
	c.t.Helper()
	c.run(command+" -o json >result.json", 0)
	var result struct {
		ToCommit []struct{ Object, Patch string }
	}
	testutil.NoError(c.t, json.Unmarshal([]byte(testutil.ReadFile(c.t, c.dir+"/result.json")), &result))
	for _, change := range result.ToCommit {
		file := "templates/" + strings.Replace(change.Object, " "+c.namespace+"/", "-", 1) + ".yaml"
		testutil.NoError(c.t, os.WriteFile(c.dir+"/patch.yaml", []byte(change.Patch), 0o600))
		switch _, err := os.Stat(filepath.Join(c.dir, file)); {
		case change.Patch == "":
			c.run("rm "+file, 0)
		case err != nil:
			c.run("cat patch.yaml; mv patch.yaml "+file, 0)
		default:
			c.mergePatchInto(file)
		}
	}
}

// mergePatchInto applies patch.yaml to a manifest.
func (c *commitTest) mergePatchInto(file string) {
	c.t.Helper()
	c.run("kubectl patch --local --type merge --patch-file patch.yaml -o yaml -f "+file+" >new.yaml; mv new.yaml "+file, 0)
}

// expectLabels checks the waypoint, the canary and its weight on the Service cart.
func (c *commitTest) expectLabels(waypoint, canary, weight string) {
	c.t.Helper()
	const template = `jsonpath=[{.metadata.labels.istio\.io/use-waypoint} {.metadata.labels.istio\.io/use-waypoint-canary} ` +
		`{.metadata.annotations.istio\.io/use-waypoint-canary-weight}]`
	c.run("k get service cart -o '"+template+"'", 0, fmt.Sprintf("[%s %s %s]", waypoint, canary, weight))
}

// releaseGatewayPolicy makes two releases. In the first, the policy targets only the
// namespace's waypoint, so a label that survives a rollback would allow POST.
func (c *commitTest) releaseGatewayPolicy(tool string) {
	c.run(`enroll; write_policy "$(on Gateway waypoint)"; cp -r templates first; `+tool, 0)
	c.await("cart", enforced)
	c.run("own cart", 2, "add Gateway cart-waypoint to the targetRefs")
	c.run(`write_policy "`+bothGateways+`"; `+tool, 0)
}

// revertAfterMove deploys the unchanged manifests after a move, then the commit, and
// then the first manifests.
func (c *commitTest) revertAfterMove(tool string) {
	c.releaseGatewayPolicy(tool)
	c.run("own cart; "+tool+"; w status cart-waypoint --wait 1m", 0, "policy read applies to gateway cart-waypoint")
	c.await("cart", enforced)
	c.run("w canary 0% --service-account cart --yes", 0)
	c.commit("own cart --canary 100%")
	c.run(tool+"; cp first/* templates; "+tool, 0)
	c.expectLabels("", "", "")
	c.await("cart", enforced)
}

// revertFixes deploys what apply asks for, and moves the Service without a commit. It
// deploys the same manifests again, and after another move the first ones.
func (c *commitTest) revertFixes(tool string) {
	const old, own = "cluster.local/ns/$NS/sa/waypoint", "cluster.local/ns/$NS/sa/cart-waypoint"
	c.run(`enroll; write_policy "$(on Gateway waypoint)"; admit `+old+`; cp -r templates ../$NS-first; `+tool, 0)
	c.await("cart", enforced)
	c.run("own cart", 2, "add Gateway cart-waypoint to the targetRefs", "in the manifest of AuthorizationPolicy pods",
		`give Service cart the label istio.io/use-waypoint=waypoint and the annotation istio.io/use-waypoint-canary-weight="0"`)
	c.run(`write_policy "`+bothGateways+`"; admit "`+old+`, `+own+`"; pin; `+tool, 0)
	c.run("own cart", 0)
	c.expectLabels("cart-waypoint", "", "")
	c.await("cart", enforced)
	c.run(tool+"; w status waypoint --wait 1m", 0, "Service cart uses the waypoint")
	c.await("cart", enforced)
	c.run("own cart; cp ../$NS-first/* templates; "+tool, 0)
	c.expectLabels("", "", "")
	c.await("cart", enforced)
}

// uncommittedTarget adds the new Gateway to a policy only in the cluster.
func (c *commitTest) uncommittedTarget(tool string) {
	const risk, promote = "whose next sync would undo that", "w canary 100% --service-account cart --verify 0 --yes"
	c.run(`enroll; write_policy "$(on Gateway waypoint)"; `+tool+`; own cart --canary 10% --force`, 0)
	c.run("w status cart-waypoint", 1, risk)
	c.run(promote, 2, risk)
	c.run(`write_policy "`+bothGateways+`"; `+tool+"; "+promote+"; w status cart-waypoint --wait 1m", 0)
	c.await("cart", enforced)
}

func (c *commitTest) rollbackBeforeCommit() {
	c.releaseGatewayPolicy("helm4")
	c.run("own cart; w delete cart-waypoint; rollback 1", 0)
	c.expectLabels("", "", "")
	c.await("cart", enforced)
}

func (c *commitTest) releaseAfterForce() {
	c.run(`enroll; write_policy "$(on Gateway waypoint)"; helm4; own cart --force`, 0)
	c.run("helm4", 1, "conflict")
	c.run("k get authorizationpolicy read -o yaml", 0, "name: cart-waypoint")
	c.await("cart", enforced)
}

func (c *commitTest) rollbackAfterMove() {
	c.releaseGatewayPolicy("helm4")
	c.commit("own cart")
	c.run("helm4", 0, "REVISION: 3")
	c.expectLabels("cart-waypoint", "", "")
	c.run("w delete cart-waypoint --yes", 2, "Service cart is managed by Helm, whose next sync")

	c.run("rollback 1; k get gateway.gateway.networking.k8s.io cart-waypoint", 0)
	c.expectLabels("", "", "")
	c.run("w status waypoint --wait 1m", 0, "Service cart uses the waypoint")
	c.await("cart", enforced)

	// Without the Gateway in the repository, a new installation would allow POST.
	c.run("w delete cart-waypoint --yes; $HELM/helm4 uninstall app -n $NS --wait; helm4; w status cart-waypoint --wait 2m", 0,
		"Service cart uses the waypoint")
	c.await("cart", enforced)
}

func (c *commitTest) rollbackAfterPromotion() {
	const promote = "w canary 100% --service-account cart --verify 0"
	c.releaseGatewayPolicy("helm4")
	c.commit("own cart --canary 10%")
	c.run("helm4", 0, "REVISION: 3")
	c.expectLabels("", "cart-waypoint", "10")

	// The printed commands must keep the owners too.
	c.commit(promote)
	c.run(promote+" | bash -e; helm4", 0, "REVISION: 4")
	c.expectLabels("cart-waypoint", "", "")
	c.run("rollback 3", 0)
	c.expectLabels("", "cart-waypoint", "10")

	// Helm still owns the labels of a canary that was stopped and started again.
	c.run("for percent in 0% 10%; do w canary $percent --service-account cart --verify 0 --yes; done; rollback 1", 0)
	c.expectLabels("", "", "")
	c.run("w status waypoint --wait 1m", 0, "Service cart uses the waypoint")
	c.await("cart", enforced)
}

// firstWaypoint makes istiod add a condition to the Service while a command restores
// its owners. delete waits until istiod has removed that condition.
func (c *commitTest) firstWaypoint() {
	c.run("rm templates/AuthorizationPolicy-read.yaml; helm4; own cart; w delete cart-waypoint --yes", 0)
	c.expectLabels("", "", "")
}

// adoptedImage changes the image of a Gateway that Helm has adopted, and rolls it back.
func (c *commitTest) adoptedImage() {
	const image = `k get gateway.gateway.networking.k8s.io cart-waypoint -o 'jsonpath=[{.metadata.annotations.sidecar\.istio\.io/proxyImage}]'`
	c.run("enroll; helm4", 0)
	c.commit("own cart")
	c.run("helm4", 0, "REVISION: 2")
	c.run(`sed -i "s|$IMAGE|$NEXT|" templates/Gateway-cart-waypoint.yaml; helm4`, 1, "conflict")
	c.run("$HELM/helm4 upgrade app . -n $NS --force-conflicts; "+image, 0, "["+SlowWaypointImage+"]")
	c.run("$HELM/helm4 rollback app 2 -n $NS --force-conflicts; "+image, 0, "["+WaypointImage+"]")
}

// clientSideHelm commits a move with Helm 3, which leaves no trace of that in the Service.
func (c *commitTest) clientSideHelm() {
	c.run("enroll; helm3", 0)
	c.commit("own cart")
	c.run("helm3; w delete cart-waypoint", 2, "Service cart is managed by Helm, whose next sync")
	c.run("$HELM/helm3 rollback app 1 -n $NS; k get gateway.gateway.networking.k8s.io cart-waypoint", 0)
	c.expectLabels("", "", "")
	c.await("cart", enforced)
}

// podTemplate commits a label to a Deployment.
func (c *commitTest) podTemplate() {
	const label = `k get deployment cart -o 'jsonpath=[{.spec.template.metadata.labels.istio\.io/use-waypoint}]'`
	c.run(`k delete deployment cart --cascade=foreground; rm templates/AuthorizationPolicy-read.yaml
		write apps/v1 Deployment cart "selector: {matchLabels: {app: cart}}, template: {metadata: {labels: {app: cart}},
			spec: {serviceAccountName: cart, containers: [{name: main, image: '`+HelloV1Image+`'}]}}"
		helm4; k rollout status deployment/cart`, 0)
	c.commit("own cart --for workload")
	c.run("helm4; k rollout status deployment/cart; "+label, 0, "[cart-waypoint]")
	c.run("w delete cart-waypoint --yes", 2, "Deployment cart is managed by Helm, whose next sync")
	c.run("rollback 1; "+label, 0, "[]")
}

// deleteAfterCommit deletes a waypoint before and after the tool has deployed its
// label. The Service's manifest names another waypoint at first.
func (c *commitTest) deleteAfterCommit(tool string) {
	c.run(`gateway waypoint; sed -i 's|name: cart}|name: cart, labels: {istio.io/use-waypoint: waypoint}}|' templates/Service-cart.yaml; `+tool, 0)
	c.run("own cart; w delete cart-waypoint", 0)
	c.run("w canary 0% --service-account cart --yes", 0)
	c.commit("own cart --canary 100%")
	c.run(tool+"; w delete cart-waypoint --yes", 2, "to fix: move Service cart off the waypoint in its manifest")
	c.run("w canary 0% --service-account cart --yes; w delete cart-waypoint --yes", 2, "it needs istio.io/use-waypoint=waypoint")
	c.run(tool, 0)

	c.commit("w delete cart-waypoint --force --dry-run")
	c.run(tool+"; w delete cart-waypoint --yes; "+tool, 0)
	c.expectLabels("waypoint", "", "")
	c.await("cart", enforced)
}
