package traffic_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// logLines returns count lines of a JSON log for path, with the given further members.
func logLines(count int, path, members string) string {
	return strings.Repeat(fmt.Sprintf(`{"method":"GET","authority":"cart","path":%q,%s}`+"\n", path, members), count)
}

// denyAll returns the sorted report for policies that deny every request in log, but cannot
// decide those for /unknown. The reason for each is its logged status.
func denyAll(t *testing.T, log string) *traffic.ReplayReport {
	t.Helper()
	entries, _ := readLog(t, traffic.LogReaderOptions{}, log)
	var report traffic.ReplayReport
	for i := range entries {
		e := &entries[i]
		result := traffic.ReplayResult{Decision: traffic.Denied, Explain: func() string { return fmt.Sprint(e.Status) }}
		if e.Path == "/unknown" {
			result.Decision = traffic.Unknown
		}
		report.Add(e, result)
	}
	report.SortGroups()
	return &report
}

func TestReportListsNewDenialsFirst(t *testing.T) {
	report := denyAll(t, logLines(9, "/old", `"response_code":403,"response_code_details":"rbac_access_denied_matched_policy[none]"`)+
		logLines(8, "/old-without-details", `"response_code":403`)+
		logLines(7, "/old-grpc", `"response_code":200,"grpc_status":"PermissionDenied"`)+
		logLines(20, "/mostly-old", `"response_code":403`)+
		logLines(1, "/mostly-old", `"response_code":200`)+
		logLines(2, "/refused-by-application", `"response_code":403,"response_code_details":"via_upstream"`)+
		logLines(3, "/not-found", `"response_code":404`)+
		logLines(5, "/unknown", `"response_code":200`)+
		logLines(4, "/served", `"response_code":200`))
	var got []string
	for _, g := range report.Groups {
		got = append(got, g.Path+" "+g.Reason)
	}
	want := []string{
		"/served 200", "/not-found 404", "/refused-by-application 403", "/mostly-old 200",
		"/unknown 200",
		"/old 403", "/old-without-details 403", "/old-grpc 403",
	}
	if !slices.Equal(got, want) {
		t.Errorf("the groups are %q, want %q", got, want)
	}
}

func TestOldDenialsDoNotDisplaceNewOnes(t *testing.T) {
	var log strings.Builder
	for i := range 1200 {
		path := fmt.Sprintf("/probe/%c/%c/%c", 'g'+i%20, 'g'+i/20%20, 'g'+i/400)
		log.WriteString(logLines(1, path, `"response_code":403`))
	}
	report := denyAll(t, log.String()+logLines(1, "/served", `"response_code":200`))
	if first := report.Groups[0].Path; first != "/served" {
		t.Errorf("the first group is %s, want /served", first)
	}
	if len(report.Groups) != 1000 || report.UngroupedRequestCount != 201 {
		t.Errorf("got %d groups and %d further requests, want 1000 and 201", len(report.Groups), report.UngroupedRequestCount)
	}
}
