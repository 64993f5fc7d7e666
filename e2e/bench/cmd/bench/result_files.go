package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/gowaypoint/gowaypoint/e2e/bench"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
)

// loadSavedResults returns a report that combines the JSON files in the
// comma-separated list files. The report is empty if the list is.
func loadSavedResults(files string) (*bench.Report, error) {
	report := &bench.Report{}
	if files == "" {
		return report, nil
	}
	for file := range strings.SplitSeq(files, ",") {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, fmt.Errorf("-from: %w", err)
		}
		var saved bench.Report
		if err := json.Unmarshal(text, &saved); err != nil {
			return nil, fmt.Errorf("-from %s: %w", file, err)
		}
		if saved.IsEmpty() {
			return nil, fmt.Errorf("-from %s: the file contains no benchmark results", file)
		}
		report.Merge(&saved)
	}
	return report, nil
}

// saveResults writes report as JSON to path, or to the project's .cache/bench
// directory if path is empty. It does nothing if the report is empty.
func saveResults(ctx context.Context, report *bench.Report, path string) error {
	if report.IsEmpty() {
		return nil
	}
	if path == "" {
		// An interrupted run saves its results too.
		root, err := proxyproc.ModuleRoot(context.WithoutCancel(ctx))
		if err != nil {
			return err
		}
		path = filepath.Join(root, ".cache", "bench", report.Machine.StartTime.Format("20060102T150405Z")+".json")
	}
	err := writeFile(path, func(w io.Writer) error {
		encoder := json.NewEncoder(w)
		encoder.SetIndent("", "  ")
		return encoder.Encode(report)
	})
	if err == nil {
		fmt.Fprintln(os.Stderr, "raw results:", path)
	}
	return err
}

// writeMarkdownAndChart writes the Markdown report to path, and its chart, if
// it has one, to the location that the report links to.
func writeMarkdownAndChart(report *bench.Report, path string) error {
	err := writeFile(path, report.WriteMarkdown)
	if report.HasChart() {
		err = errors.Join(err, writeFile(filepath.Join(filepath.Dir(path), bench.ChartPath), report.WriteChart))
	}
	return err
}

// writeFile creates path, and its directory if necessary, with the output of
// write.
func writeFile(path string, write func(io.Writer) error) error {
	var content bytes.Buffer
	if err := errors.Join(write(&content), os.MkdirAll(filepath.Dir(path), 0o755)); err != nil {
		return err
	}
	return os.WriteFile(path, content.Bytes(), 0o644)
}
