package main

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/gatewayapi/integration"
)

func TestTrafficCasesAreCompared(t *testing.T) {
	const first, second = "TestTraffic/services/a", "TestTraffic/services/b"
	ours := map[string]string{first: integration.OutcomePass, second: integration.OutcomeFail}
	envoy := map[string]string{first: integration.OutcomePass, second: integration.OutcomePass}
	if got, want := renderTable(nil, ours, envoy, "0123abcde"), "| services | 1 of 2 | 2 of 2 |\n"; !strings.Contains(got, want) {
		t.Errorf("the tables lack %q:\n%s", want, got)
	}
	if err := checkParity(nil, ours, envoy); err == nil || !strings.HasSuffix(err.Error(), ": "+second) {
		t.Errorf("checkParity() = %v, want an error that names only %s", err, second)
	}
}

func TestRenderTable(t *testing.T) {
	tests := []string{"TestAPIServer", "TestGatewayConformance", "TestL7JWT", "TestK8sNetPol", "TestNew", "TestTCPRoute"}
	ours := map[string]string{
		"TestAPIServer": integration.OutcomePass,
		"TestL7JWT":     integration.OutcomePass, "TestK8sNetPol": integration.OutcomeSkip,
		"TestTCPRoute": integration.OutcomeFail,
	}
	envoy := map[string]string{
		"TestL7JWT": integration.OutcomePass, "TestK8sNetPol": integration.OutcomeSkip,
		"TestTCPRoute": integration.OutcomeFail,
	}
	page, err := replaceTable("before\n"+tableBeginMarker+"old\n"+tableEndMarker+"after\n",
		renderTable(tests, ours, envoy, "0123abcde"))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"before\n", "\nafter\n", "At commit 0123abcde, gowaypoint passes 1 tests",
		"With Envoy |\n|---|---|---|\n| TestAPIServer | passes |",
		"\n| TestL7JWT | passes | passes |\n| TestNew | not run | not run |\n| TestTCPRoute | fails | fails |\n",
		" | TestGatewayConformance |\n", " | TestK8sNetPol |\n",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q:\n%s", want, page)
		}
	}
	if strings.Contains(page, "old") {
		t.Error("the old table is still there")
	}
	if err := checkParity(tests, ours, envoy); err != nil {
		t.Errorf("checkParity() with a test that both fail = %v, want nil", err)
	}
	envoy["TestTCPRoute"] = integration.OutcomePass
	if err := checkParity(tests, ours, envoy); err == nil || !strings.Contains(err.Error(), "TestTCPRoute") {
		t.Errorf("checkParity() with a test that only Envoy passes = %v, want it to name TestTCPRoute", err)
	}
	if _, err := replaceTable("a page without markers", ""); err == nil {
		t.Error("replaceTable() without markers succeeded, want an error")
	}
}
