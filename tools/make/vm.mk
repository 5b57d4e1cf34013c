.PHONY: deps-vm

deps-vm: ## install libvirt and QEMU for the VM tests
	@tools/apt-get.sh /usr/sbin/libvirtd:libvirt-daemon virsh:libvirt-clients qemu-system-x86_64:qemu-system-x86 qemu-img:qemu-utils cpio:cpio ip:iproute2
