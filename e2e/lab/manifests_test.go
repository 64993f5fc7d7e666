package lab

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestParseManifests(t *testing.T) {
	objects, err := parseManifests([]byte(`
# only a comment
---
apiVersion: v1
kind: Namespace
metadata: {name: a}
---
---
apiVersion: v1
kind: Service
metadata: {name: b, namespace: a}
`))
	if err != nil {
		t.Fatal(err)
	}
	if len(objects) != 2 {
		t.Fatalf("parseManifests() = %v, want two objects", objects)
	}
	if got := objects[0].GetName(); got != "a" {
		t.Errorf(`name of the first object = %q, want "a"`, got)
	}
	if got := objects[1].GetNamespace(); got != "a" {
		t.Errorf(`namespace of the second object = %q, want "a"`, got)
	}
	if _, err := parseManifests([]byte("kind: [")); err == nil {
		t.Error("parseManifests() with invalid YAML succeeded, want an error")
	}
}

func TestPollUntilSuccess(t *testing.T) {
	calls := 0
	if err := pollUntilSuccess(context.Background(), time.Minute, func() error {
		if calls++; calls < 3 {
			return errors.New("not yet")
		}
		return nil
	}); err != nil || calls != 3 {
		t.Errorf("pollUntilSuccess() = %v after %d calls, want nil after 3", err, calls)
	}
	last := errors.New("never")
	if err := pollUntilSuccess(context.Background(), 0, func() error { return last }); !errors.Is(err, last) {
		t.Errorf("pollUntilSuccess() after the timeout = %v, want the last error", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	err := pollUntilSuccess(ctx, time.Minute, func() error { return last })
	if !errors.Is(err, last) || !errors.Is(err, context.Canceled) {
		t.Errorf("pollUntilSuccess() after cancellation = %v, want the last error and context.Canceled", err)
	}
}
