package authztest_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/authztest"
)

func TestRun(t *testing.T) { authztest.Run(t, "testdata/policies", "testdata/cases.yaml") }

// TestRunReportsFailingCase verifies the output of Run when a policy test case
// has an unexpected result. It runs the failing test in a subprocess.
func TestRunReportsFailingCase(t *testing.T) {
	if os.Getenv("AUTHZTEST_FAILS") != "" {
		authztest.Run(t, "testdata/policies", "testdata/fails.yaml")
		return
	}
	self := exec.Command(os.Args[0], "-test.run=^TestRunReportsFailingCase$", "-test.v")
	self.Env = append(os.Environ(), "AUTHZTEST_FAILS=1")
	out, err := self.CombinedOutput()
	if err == nil {
		t.Error("the test run passed, want it to fail")
	}
	for _, want := range []string{
		"--- FAIL: TestRunReportsFailingCase/the_front_fills_carts", "FAIL testdata/fails.yaml:2: the front fills carts",
		"POST /cart/1 from cluster.local/ns/web/sa/front",
		"- ALLOWED", "+ DENIED: no ALLOW policy matches", `method is "POST", expected "GET" or "HEAD"`,
		"not covered by any case: testdata/policies/cart.yaml:7: shop/read rules[0]",
	} {
		if !strings.Contains(string(out), want) {
			t.Errorf("output does not contain %q:\n%s", want, out)
		}
	}
}
