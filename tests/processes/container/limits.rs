//! A node finds the limit that applies to it, and takes half of it for its total.

use std::path::Path;

use super::cgroup::{Cgroup, Version};
use super::child::{Child, Parent};
use super::{MIB, bind, config};

const LIMIT_BYTES: u64 = 512 * MIB;

/// Starts a child that sees `root` as the root of the hierarchy, as a container does.
fn start_in_container(cgroup: &Cgroup, root: &Cgroup) -> Option<Child> {
    Child::start_with_mount("limits::nodes", cgroup, &root.directory, root.version.mount_point())
}

fn total_of_new_node(child: &mut Child) -> u64 {
    child.send("start");
    child.receive()
}

#[test]
fn the_limit_of_a_hidden_parent_applies() {
    let Some(task) = Cgroup::with_limit(LIMIT_BYTES) else { return };
    if task.version == Version::V2 {
        return println!("skipped: cgroup v2 does not show the limit of a hidden parent");
    }
    let container = task.child();
    let Some(mut child) = start_in_container(&container, &container) else { return };
    assert_eq!(total_of_new_node(&mut child), LIMIT_BYTES / 2);
}

#[test]
fn the_limit_of_a_unit_inside_a_container_applies() {
    let Some(container) = Cgroup::with_limit(8 * LIMIT_BYTES) else { return };
    let unit = container.child();
    unit.set_limit(LIMIT_BYTES);
    let Some(mut child) = start_in_container(&unit, &container) else { return };
    assert_eq!(total_of_new_node(&mut child), LIMIT_BYTES / 2);
}

#[test]
fn a_node_that_starts_after_a_resize_has_the_new_limit() {
    let Some(cgroup) = Cgroup::new() else { return };
    let mut child = Child::start("limits::nodes", &cgroup);
    for limit_bytes in [LIMIT_BYTES, 2 * LIMIT_BYTES, LIMIT_BYTES / 2] {
        cgroup.set_limit(limit_bytes);
        assert_eq!(total_of_new_node(&mut child), limit_bytes / 2);
    }
}

#[test]
fn the_total_is_the_same_without_meminfo() {
    let Some(cgroup) = Cgroup::new() else { return };
    let (empty, meminfo) = (Path::new("/dev/null"), Path::new("/proc/meminfo"));
    let Some(mut child) = Child::start_with_mount("limits::nodes", &cgroup, empty, meminfo) else {
        return;
    };
    let expected = total_of_new_node(&mut Child::start("limits::nodes", &cgroup));
    assert_eq!(total_of_new_node(&mut child), expected);
}

/// Starts a node for each line, always from the same `Config`. The earlier nodes keep running.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in a process of its own"]
async fn nodes() {
    let Some(parent) = Parent::of_this_process() else { return };
    let config = config();
    let mut nodes = Vec::new();
    while parent.receive().is_some() {
        let node = bind(config.clone(), &parent.secret);
        parent.send(node.total_memory());
        nodes.push(node);
    }
}
