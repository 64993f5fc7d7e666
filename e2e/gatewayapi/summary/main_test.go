package main

import (
	"strings"
	"testing"

	confv1 "sigs.k8s.io/gateway-api/conformance/apis/v1"
)

func TestRenderPage(t *testing.T) {
	report := func(passed, failed uint32) confv1.ConformanceReport {
		return confv1.ConformanceReport{
			GatewayAPIVersion: "v1.6.1",
			ProfileReports: []confv1.ProfileReport{{
				Name:     "MESH-HTTP",
				Core:     confv1.Status{Statistics: confv1.Statistics{Passed: passed, Failed: failed}},
				Extended: &confv1.ExtendedStatus{UnsupportedFeatures: []string{"MeshConsumerRoute"}},
			}},
		}
	}
	ours := &proxyResults{
		report(1, 2), map[string]string{"MeshBasic": "passes", "MeshPorts": "fails", "MeshFrontend": "fails"},
	}
	envoy := &proxyResults{report(2, 1), map[string]string{"MeshBasic": "passes", "MeshPorts": "fails"}}
	page, err := renderPage(ours, envoy, "0123abcde")
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"results are from commit 0123abcde.\n",
		"\n| MESH-HTTP | 1 of 3 | 0 of 0 | 2 of 3 | 0 of 0 |\n",
		"all except MeshConsumerRoute. These tests fail with both proxies: MeshPorts.\n\n|",
		"\n| MeshFrontend | Mesh rules should only apply to the associated frontend | fails | not run |\n",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q:\n%s", want, page)
		}
	}
	if err := writeSummaryPage("page.md", t.TempDir(), "0123abcde"); err == nil {
		t.Error("writeSummaryPage() without reports succeeded, want an error")
	}
}
