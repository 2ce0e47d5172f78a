"""The processes that the tests' Ray takes its workers from."""


def test_no_two_workers_draw_the_same_ids(ray_cluster: None) -> None:
    import ray

    class Worker:
        def draw(self) -> list[str]:
            return [ray.ObjectID.from_random().hex() for _ in range(1000)]

    workers = [ray.remote(Worker).options(num_cpus=0).remote() for _ in range(3)]
    drawn = ray.get([worker.draw.remote() for worker in workers], timeout=300)
    assert len(set().union(*drawn)) == 3000
