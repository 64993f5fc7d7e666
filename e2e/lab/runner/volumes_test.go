package runner

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestWriteVolumeAtomically verifies that an update switches a volume's files
// to the new version through the ..data link, while the files keep their names.
func TestWriteVolumeAtomically(t *testing.T) {
	dir := t.TempDir()
	read := func(name string) string {
		t.Helper()
		return testutil.ReadFile(t, filepath.Join(dir, name))
	}
	err := writeVolumeAtomically(dir, volumeFiles{"root.pem": []byte("one"), "sub/token": []byte("t")}, 1)
	testutil.NoError(t, err)
	if got := read("root.pem") + read("sub/token"); got != "onet" {
		t.Errorf(`initial file contents = %q, want "onet"`, got)
	}
	link, err := os.Readlink(filepath.Join(dir, volumeDataSymlink))
	if err != nil || link != "..1" {
		t.Errorf("Readlink(..data) = %q, %v, want ..1", link, err)
	}

	// Writing the same contents again keeps the version, and different contents
	// change it.
	err = writeVolumeAtomically(dir, volumeFiles{"root.pem": []byte("one"), "sub/token": []byte("t")}, 2)
	testutil.NoError(t, err)
	if link, _ := os.Readlink(filepath.Join(dir, volumeDataSymlink)); link != "..1" {
		t.Errorf("version after an identical update = %s, want ..1", link)
	}
	err = writeVolumeAtomically(dir, volumeFiles{"root.pem": []byte("two"), "sub/token": []byte("t")}, 3)
	testutil.NoError(t, err)
	if got := read("root.pem"); got != "two" {
		t.Errorf(`root.pem after the update = %q, want "two"`, got)
	}
	if _, err := os.Stat(filepath.Join(dir, "..1")); !os.IsNotExist(err) {
		t.Errorf("Stat() of the old version = %v, want ErrNotExist", err)
	}
}

func TestVolumeFilesAreReadFromAPI(t *testing.T) {
	pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "p", Namespace: "ns", Labels: map[string]string{"app": "x"}}}
	source := volumeSource{
		client: fake.NewClientset(&corev1.ConfigMap{
			ObjectMeta: metav1.ObjectMeta{Name: "root", Namespace: "ns"},
			Data:       map[string]string{"root-cert.pem": "PEM", "other": "o"},
		}),
		podInfo: downwardAPI{pod: pod},
	}
	configMap := func(name string, optional bool, items ...corev1.KeyToPath) corev1.VolumeSource {
		return corev1.VolumeSource{ConfigMap: &corev1.ConfigMapVolumeSource{
			LocalObjectReference: corev1.LocalObjectReference{Name: name},
			Items:                items,
			Optional:             &optional,
		}}
	}
	ctx := context.Background()

	got, err := source.read(ctx, configMap("root", false))
	if err != nil {
		t.Fatalf("read() of the whole ConfigMap: %v", err)
	}
	if string(got["root-cert.pem"]) != "PEM" {
		t.Errorf(`read() of the whole ConfigMap: root-cert.pem = %q, want "PEM"`, got["root-cert.pem"])
	}
	if len(got) != 2 {
		t.Errorf("read() of the whole ConfigMap: files = %q, want two", got)
	}
	got, err = source.read(ctx, configMap("root", false, corev1.KeyToPath{Key: "other", Path: "a/b"}))
	if err != nil {
		t.Fatalf("read() of one key: %v", err)
	}
	if string(got["a/b"]) != "o" {
		t.Errorf(`read() of one key: a/b = %q, want "o"`, got["a/b"])
	}
	if len(got) != 1 {
		t.Errorf("read() of one key: files = %q, want one", got)
	}
	if _, err = source.read(ctx, configMap("root", false, corev1.KeyToPath{Key: "none", Path: "x"})); err == nil {
		t.Error("read() of a missing key succeeded, want an error")
	}
	if _, err = source.read(ctx, configMap("gone", false)); err == nil {
		t.Error("read() of a missing ConfigMap succeeded, want an error")
	}
	if got, err = source.read(ctx, configMap("gone", true)); err != nil || len(got) != 0 {
		t.Errorf("read() of a missing optional ConfigMap = %v, %v, want no files", got, err)
	}
	if got, err = source.read(ctx, corev1.VolumeSource{}); err != nil || got != nil {
		t.Errorf("read() of an empty volume = %v, %v, want nil", got, err)
	}
	if _, err = source.read(ctx, corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{}}); err == nil {
		t.Error("read() of a hostPath volume succeeded, want an error")
	}
}
