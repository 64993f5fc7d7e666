package main

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"compress/gzip"
	"errors"
	"io/fs"
	"os"
)

// writeArchives writes an archive for each target, containing the binary and
// docs.
func (r *releaseBuilder) writeArchives(docs []bundledFile) error {
	for _, t := range r.targets {
		binary, err := os.ReadFile(r.binaryPath(t))
		if err != nil {
			return err
		}
		dir := "gowaypoint_" + r.version + "_" + t.os + "_" + t.arch
		pack, extension := r.packTarball, ".tar.gz"
		if t.os == "windows" {
			pack = r.packZip
			extension = ".zip"
		}
		packed, err := pack(dir, t.binaryName(), binary, docs)
		if err != nil {
			return err
		}
		if err := writeArtifact(r.artifactPath(t.os+"_"+t.arch+extension), packed); err != nil {
			return err
		}
	}
	return nil
}

// forEachArchiveFile calls add for the binary and for each document that
// belongs in an archive.
func forEachArchiveFile(
	binaryName string, binary []byte, docs []bundledFile, add func(name string, mode fs.FileMode, data []byte) error,
) error {
	err := add(binaryName, 0o755, binary)
	for _, d := range docs {
		if d.archivePath != "" {
			err = errors.Join(err, add(d.archivePath, 0o644, d.data))
		}
	}
	return err
}

func (r *releaseBuilder) packTarball(dir, binaryName string, binary []byte, docs []bundledFile) ([]byte, error) {
	var plain bytes.Buffer
	w := tar.NewWriter(&plain)
	err := forEachArchiveFile(binaryName, binary, docs, func(name string, mode fs.FileMode, data []byte) error {
		err := w.WriteHeader(&tar.Header{
			Name:     dir + "/" + name,
			Mode:     int64(mode),
			Size:     int64(len(data)),
			ModTime:  r.date,
			Typeflag: tar.TypeReg,
		})
		if err != nil {
			return err
		}
		_, err = w.Write(data)
		return err
	})
	if err := errors.Join(err, w.Close()); err != nil {
		return nil, err
	}
	// Level 9 takes six times as long, and saves only 0.4%.
	return r.gzipBytes(plain.Bytes(), 8)
}

func (r *releaseBuilder) packZip(dir, binaryName string, binary []byte, docs []bundledFile) ([]byte, error) {
	var out bytes.Buffer
	w := zip.NewWriter(&out)
	err := forEachArchiveFile(binaryName, binary, docs, func(name string, mode fs.FileMode, data []byte) error {
		h := &zip.FileHeader{Name: dir + "/" + name, Method: zip.Deflate, Modified: r.date}
		h.SetMode(mode)
		f, err := w.CreateHeader(h)
		if err != nil {
			return err
		}
		_, err = f.Write(data)
		return err
	})
	err = errors.Join(err, w.Close())
	return out.Bytes(), err
}

func (r *releaseBuilder) gzipBytes(data []byte, level int) ([]byte, error) {
	var out bytes.Buffer
	w, err := gzip.NewWriterLevel(&out, level)
	if err != nil {
		return nil, err
	}
	_, err = w.Write(data)
	err = errors.Join(err, w.Close())
	return out.Bytes(), err
}
