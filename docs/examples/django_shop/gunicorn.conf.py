wsgi_app = "shop.wsgi"


def worker_exit(server, worker):
    from shop.mesh import mesh

    mesh.stop()
