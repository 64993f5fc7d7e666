package conformance

import (
	"fmt"
	"strings"
	"testing"
)

func TestLongReportListsOnlyRowsThatDiffer(t *testing.T) {
	results := make([]Result, 300)
	for i := range results {
		results[i].Service = fmt.Sprint("Service/shop/s", i)
		results[i].Outcome = OutcomeAsExpected
	}
	results[7].Outcome = OutcomeMismatch
	var out strings.Builder
	if err := WriteText(&out, &TestRequestPlan{}, results); err != nil {
		t.Fatal(err)
	}
	const want = "TRIED Service/shop/s7 (none) 1 0 1 0 0 299 rows without differences (see -o json) 299 299 0 0 0"
	if !strings.Contains(strings.Join(strings.Fields(out.String()), " "), want) {
		t.Errorf("the report is\n%s\nwant the rows %q", &out, want)
	}
}
