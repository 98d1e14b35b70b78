package guest

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// DiskSuite is the Debian release of guests that boot from a disk.
const DiskSuite = "trixie"

// DiskLinux is a kernel for a guest that has a network card, and its root file system (ext4) on a virtio disk.
type DiskLinux struct {
	Kernel, Initrd string
	// Modules is the directory that the disk needs as /usr/lib/modules.
	Modules string
}

const diskInit = `#!/busybox sh
/busybox mount -t devtmpfs dev /dev
/busybox insmod /virtio_blk.ko
/busybox mount -t ext4 -o noatime /dev/vda /root
exec /busybox switch_root /root /sbin/init
`

// NewDiskLinux returns Debian's kernel for clouds. It reports to log what it has to fetch.
func NewDiskLinux(log io.Writer) (DiskLinux, error) {
	linux := packageSet{
		suite: DiskSuite, packages: "linux-image-cloud-amd64,busybox-static",
		keep: kernelModules + `|/(overlay|autofs4|virtio_blk|virtio_net|net_failover)\.ko`,
	}
	name := fmt.Sprintf("kernel-disk-%.4x", sha256.Sum256([]byte(diskInit))) // the initrd is cached too
	dir, err := linux.cached(name, log, packDiskLinux)
	return DiskLinux{
		Kernel: filepath.Join(dir, kernelFile), Initrd: filepath.Join(dir, archiveFile),
		Modules: filepath.Join(dir, "modules"),
	}, err
}

func packDiskLinux(p packageSet, unpacked, to string) error {
	if err := os.Symlink("usr/lib", filepath.Join(unpacked, "lib")); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	if err := packLinux(p, unpacked, to); err != nil {
		return err
	}
	drivers, _ := filepath.Glob(filepath.Join(unpacked, moduleDir, "*/kernel/drivers/block/virtio_blk.ko"))
	if len(drivers) != 1 {
		return errors.New("the kernel has no module virtio_blk")
	}
	var missing error
	err := writeArchive(to, func(a *archive) { // in place of the archive with all modules
		a.addDir("dev")
		a.addDir("root")
		a.addText("/init", unix.S_IFREG|0o755, diskInit)
		missing = errors.Join(a.addFile("/busybox", filepath.Join(unpacked, "usr/bin/busybox")),
			a.addFile("/virtio_blk.ko", drivers[0]))
	})
	return errors.Join(err, missing, os.Rename(filepath.Join(unpacked, moduleDir), filepath.Join(to, "modules")))
}

// Unpacked returns a directory with the files of packages of DiskSuite and of their dependencies. The names of the
// packages are separated by commas. It reports to log what it has to fetch.
func Unpacked(name, packages string, log io.Writer) (string, error) {
	dir, err := packageSet{suite: DiskSuite, packages: packages}.cached(name, log, func(_ packageSet, unpacked, to string) error {
		return os.Rename(unpacked, filepath.Join(to, "root"))
	})
	return filepath.Join(dir, "root"), err
}
