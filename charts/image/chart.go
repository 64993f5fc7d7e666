package main

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io/fs"
	"regexp"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/charts"
)

// Media types that Helm gives a chart in a registry.
const (
	chartConfigType = "application/vnd.cncf.helm.config.v1+json"
	chartLayerType  = "application/vnd.cncf.helm.chart.content.v1.tar+gzip"
)

// versions are the lines of Chart.yaml that a release decides. Chart and image are released together.
var versions = regexp.MustCompile(`(?m)^(version|appVersion): .*$`)

// packChart returns the chart as `helm package` does, and its Chart.yaml.
func packChart(version string, modified time.Time) (packed, metadata []byte, err error) {
	var files []entry
	err = fs.WalkDir(charts.Waypoint(), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := fs.ReadFile(charts.Waypoint(), name)
		if name == "Chart.yaml" {
			data = versions.ReplaceAll(data, []byte("$1: "+version))
			metadata = data
		}
		files = append(files, entry{path: "waypoint/" + name, mode: 0o644, data: data})
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	var out bytes.Buffer
	zip, err := gzip.NewWriterLevel(&out, gzip.BestCompression)
	if err != nil {
		return nil, nil, err
	}
	if err := writeTar(zip, files, modified); err != nil {
		return nil, nil, err
	}
	if err := zip.Close(); err != nil {
		return nil, nil, err
	}
	return out.Bytes(), metadata, nil
}

// buildChart returns the packed chart, and the tarball of an OCI image layout that has what `helm push` would make of it.
func buildChart(tag string, created time.Time) (packed, artifact []byte, err error) {
	repository, version, err := splitTag(tag)
	if err != nil {
		return nil, nil, err
	}
	packed, metadata, err := packChart(version, created)
	if err != nil {
		return nil, nil, err
	}
	config, err := yaml.YAMLToJSON(metadata)
	if err != nil {
		return nil, nil, fmt.Errorf("invalid Chart.yaml: %w", err)
	}
	blobs := blobs{}
	top, err := blobs.addJSON(manifestType, manifest{
		SchemaVersion: 2, MediaType: manifestType, Config: blobs.add(chartConfigType, config), Layers: []descriptor{blobs.add(chartLayerType, packed)},
	})
	if err != nil {
		return nil, nil, err
	}
	top.Annotations = map[string]string{"org.opencontainers.image.ref.name": version, "io.containerd.image.name": canonical(repository) + ":" + version}
	artifact, err = blobs.layout(top, nil, created)
	return packed, artifact, err
}
